package zones

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"time"

	"golang.org/x/net/dns/dnsmessage"
)

// answerWithin is for a name that CoreDNS knows itself, on a busy machine.
const answerWithin = 3 * time.Second

// errUnknown says that a CoreDNS has begun, and does not know a Service. It may be the zones' doing, or the API's.
var errUnknown = errors.New("pods would find no Service")

// Service is one that every cluster has.
type Service struct {
	Name    string     // in full, without a dot at the end
	Address netip.Addr // of IPv4
}

// knownAt asks the DNS server at host:port, and that alone: the standard library's resolver would heed this
// machine's files. The error is an errUnknown.
func (s Service) knownAt(ctx context.Context, server string) error {
	answer, err := s.ask(ctx, server)
	if err != nil {
		return fmt.Errorf("%w: no answer for %s", errUnknown, s.Name) // err has a port, and would be another each time
	}
	got := strings.TrimPrefix(answer.RCode.String(), "RCode")
	for _, r := range answer.Answers {
		if a, ok := r.Body.(*dnsmessage.AResource); ok {
			got = netip.AddrFrom4(a.A).String()
		}
	}
	if got != s.Address.String() {
		return fmt.Errorf("%w: the answer for %s is %s, not %s", errUnknown, s.Name, got, s.Address)
	}
	return nil
}

func (s Service) ask(ctx context.Context, server string) (answer dnsmessage.Message, err error) {
	name, err := dnsmessage.NewName(s.Name + ".")
	if err != nil {
		return answer, err
	}
	question, err := (&dnsmessage.Message{
		RecursionDesired: true,
		Questions:        []dnsmessage.Question{{Name: name, Type: dnsmessage.TypeA, Class: dnsmessage.ClassINET}},
	}).Pack()
	if err != nil {
		return answer, err
	}
	conn, err := new(net.Dialer).DialContext(ctx, "udp", server)
	if err != nil {
		return answer, err
	}
	defer conn.Close() //nolint:errcheck // it has nothing to write out
	if err := conn.SetDeadline(time.Now().Add(answerWithin)); err != nil {
		return answer, err
	}
	if _, err := conn.Write(question); err != nil {
		return answer, err
	}
	packet := make([]byte, 512) // the most without EDNS, RFC 1035 4.2.1
	n, err := conn.Read(packet)
	if err != nil {
		return answer, err
	}
	return answer, answer.Unpack(packet[:n])
}

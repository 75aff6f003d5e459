package nftable

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"net"
	"net/netip"
	"strconv"
	"strings"
	"syscall"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
)

// register is where a term keeps what it has read of the packet: the first of those that take 4 bytes each (NFT_REG32_00).
const register = 8

// Term is a part of a rule: what a packet must match, or a verdict.
type Term struct {
	words       string   // of nft
	headers     []header // that the packet must have
	expressions []expr.Any
}

// Version is one of IP.
type Version byte

// The versions, by netfilter's numbers.
const (
	IPv4 = Version(nftables.TableFamilyIPv4)
	IPv6 = Version(nftables.TableFamilyIPv6)
)

// Protocol is what IP carries.
type Protocol byte

// The protocols that have ports.
const (
	TCP  Protocol = syscall.IPPROTO_TCP
	UDP  Protocol = syscall.IPPROTO_UDP
	SCTP Protocol = syscall.IPPROTO_SCTP
)

// String is what nft calls it.
func (p Protocol) String() string {
	switch p {
	case TCP:
		return "tcp"
	case UDP:
		return "udp"
	case SCTP:
		return "sctp"
	}
	return strconv.Itoa(int(p))
}

// header is one that a packet may have: what the kernel knows of it by key is value.
type header struct {
	key   expr.MetaKey
	value byte
}

func network(v Version) header    { return header{expr.MetaKeyNFPROTO, byte(v)} }
func transport(p Protocol) header { return header{expr.MetaKeyL4PROTO, byte(p)} }

func (h header) expressions() []expr.Any {
	return []expr.Any{&expr.Meta{Key: h.key, Register: register}, compare(expr.CmpOpEq, []byte{h.value})}
}

func compare(how expr.CmpOp, with []byte) expr.Any {
	return &expr.Cmp{Op: how, Register: register, Data: with}
}

func mask(bits []byte) expr.Any {
	size := uint32(len(bits)) //nolint:gosec // an address at most
	return &expr.Bitwise{SourceRegister: register, DestRegister: register, Len: size, Mask: bits, Xor: make([]byte, size)}
}

// between matches what is in the register from first to last, both included.
func between(first, last []byte) []expr.Any {
	if bytes.Equal(first, last) {
		return []expr.Any{compare(expr.CmpOpEq, first)}
	}
	return []expr.Any{compare(expr.CmpOpGte, first), compare(expr.CmpOpLte, last)}
}

// Field is a part of a packet's header.
type Field struct {
	words    string
	header   header
	base     expr.PayloadBase
	offset   uint32
	datatype nftables.SetDatatype
}

// Source is the address that a packet says it is from.
func (v Version) Source() Field {
	if v == IPv6 {
		return Field{"ip6 saddr", network(v), expr.PayloadBaseNetworkHeader, 8, nftables.TypeIP6Addr}
	}
	return Field{"ip saddr", network(v), expr.PayloadBaseNetworkHeader, 12, nftables.TypeIPAddr}
}

// Destination is the address that a packet is for.
func (v Version) Destination() Field {
	if v == IPv6 {
		return Field{"ip6 daddr", network(v), expr.PayloadBaseNetworkHeader, 24, nftables.TypeIP6Addr}
	}
	return Field{"ip daddr", network(v), expr.PayloadBaseNetworkHeader, 16, nftables.TypeIPAddr}
}

// Port is that of a packet's destination.
func (p Protocol) Port() Field {
	return Field{p.String() + " dport", transport(p), expr.PayloadBaseTransportHeader, 2, nftables.TypeInetService}
}

func (f Field) load(into uint32) expr.Any {
	return &expr.Payload{DestRegister: into, Base: f.base, Offset: f.offset, Len: f.datatype.Bytes}
}

// term reads the field, and does something with it.
func (f Field) term(words string, then ...expr.Any) Term {
	return Term{f.words + " " + words, []header{f.header}, append([]expr.Any{f.load(register)}, then...)}
}

// In matches packets whose fields, together, are an element of a set.
func In(set string, fields ...Field) (t Term) {
	var words []string
	into := uint32(register)
	for _, f := range fields {
		words, t.headers, t.expressions = append(words, f.words), append(t.headers, f.header), append(t.expressions, f.load(into))
		into += (f.datatype.Bytes + 3) / 4
	}
	t.words = strings.Join(words, " . ") + " @" + set
	t.expressions = append(t.expressions, &expr.Lookup{SourceRegister: register, SetName: set})
	return t
}

// Range is the addresses from one to another of the same version, both included.
type Range struct{ First, Last netip.Addr }

// RangeOf has the addresses of a prefix, which must be valid.
func RangeOf(p netip.Prefix) Range {
	last := p.Addr().AsSlice()
	for i, bits := range net.CIDRMask(p.Bits(), p.Addr().BitLen()) {
		last[i] |= ^bits
	}
	address, _ := netip.AddrFromSlice(last)
	return Range{p.Masked().Addr(), address}
}

// Within matches packets that have an address of a range in a field of its version. A range that is a prefix is listed as one.
func Within(f Field, r Range) Term {
	if r.First == r.Last {
		return f.term(r.First.String(), compare(expr.CmpOpEq, r.First.AsSlice()))
	}
	for bits := range r.First.BitLen() {
		if p := netip.PrefixFrom(r.First, bits); RangeOf(p) == r {
			return f.term(p.String(), mask(net.CIDRMask(bits, r.First.BitLen())), compare(expr.CmpOpEq, r.First.AsSlice()))
		}
	}
	return f.term(r.First.String()+"-"+r.Last.String(), between(r.First.AsSlice(), r.Last.AsSlice())...)
}

// Ports matches packets of a protocol for the ports from first to last, both included.
func Ports(p Protocol, first, last uint16) Term {
	words := strconv.Itoa(int(first))
	if last != first {
		words += "-" + strconv.Itoa(int(last))
	}
	return p.Port().term(words, between(binary.BigEndian.AppendUint16(nil, first), binary.BigEndian.AppendUint16(nil, last))...)
}

// Carries matches all packets of a protocol.
func Carries(p Protocol) Term {
	return Term{words: "meta l4proto " + p.String(), headers: []header{transport(p)}}
}

// IsIPv6 matches all packets of that version, in a table that sees both.
func IsIPv6() Term { return Term{words: "meta nfproto ipv6", headers: []header{network(IPv6)}} }

// FindsNeighbour matches the solicitations and advertisements of neighbours (RFC 4861), in a table of IPv6.
func FindsNeighbour() Term {
	const solicitation, advertisement = 135, 136
	kind := Field{"icmpv6 type", transport(syscall.IPPROTO_ICMPV6), expr.PayloadBaseTransportHeader, 0, nftables.TypeICMP6Type}
	return kind.term(fmt.Sprintf("%d-%d", solicitation, advertisement), between([]byte{solicitation}, []byte{advertisement})...)
}

// IsReset matches packets of TCP that abort a connection.
func IsReset() Term {
	const offset, rst = 13, 0x04
	flags := Field{"tcp flags", transport(TCP), expr.PayloadBaseTransportHeader, offset, nftables.TypeTCPFlag}
	return flags.term("rst", mask([]byte{rst}), compare(expr.CmpOpNeq, []byte{0}))
}

// SentBy matches packets at the hook Output whose socket was opened by a process with that ID of a group.
func SentBy(group uint32) Term {
	return Term{words: fmt.Sprint("meta skgid ", group), expressions: []expr.Any{
		&expr.Meta{Key: expr.MetaKeySKGID, Register: register}, compare(expr.CmpOpEq, binary.NativeEndian.AppendUint32(nil, group)),
	}}
}

// Established matches packets of connections that the kernel has seen answered, and those that belong with one, as its ICMP errors do.
func Established() Term {
	return tracked("state established,related", expr.CtKeySTATE, expr.CtStateBitESTABLISHED|expr.CtStateBitRELATED)
}

// Translated matches packets of connections whose destination this machine has changed.
func Translated() Term {
	const destinationNAT = 1 << 5 // IPS_DST_NAT
	return tracked("status dnat", expr.CtKeySTATUS, destinationNAT)
}

// tracked matches packets whose connection has any of the bits.
func tracked(words string, key expr.CtKey, bits uint32) Term {
	return Term{words: "ct " + words, expressions: []expr.Any{
		&expr.Ct{Key: key, Register: register}, mask(binary.NativeEndian.AppendUint32(nil, bits)), compare(expr.CmpOpNeq, make([]byte, 4)),
	}}
}

// From matches packets that have come by a link whose name begins like that.
func From(links string) Term { return named("iifname", expr.MetaKeyIIFNAME, expr.CmpOpEq, links) }

// NotFrom matches all that From does not.
func NotFrom(links string) Term {
	return named("iifname !=", expr.MetaKeyIIFNAME, expr.CmpOpNeq, links)
}

// NotTo matches packets at the hook Forward unless they leave by a link whose name begins like that.
func NotTo(links string) Term { return named("oifname !=", expr.MetaKeyOIFNAME, expr.CmpOpNeq, links) }

func named(words string, link expr.MetaKey, how expr.CmpOp, beginning string) Term {
	return Term{words: fmt.Sprintf("%s %q", words, beginning+"*"), expressions: []expr.Any{
		&expr.Meta{Key: link, Register: register}, compare(how, []byte(beginning)),
	}}
}

// NoRouteBack matches packets whose source is not routed to the link by which they have come.
func NoRouteBack() Term {
	return Term{words: "fib saddr . iif oif missing", expressions: []expr.Any{
		&expr.Fib{Register: register, FlagSADDR: true, FlagIIF: true, FlagPRESENT: true, ResultOIF: true}, compare(expr.CmpOpEq, make([]byte, 4)),
	}}
}

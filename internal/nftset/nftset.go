// Package nftset changes the elements of sets and maps of nftables by netlink. The program nft reads all
// chains and sets of a table before it changes one element: among 1,000 policies that takes 40 ms (ADR 0036).
package nftset

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
)

// Change is of one set or map that is there. Elements are in nft's words: addresses and ports, with " . " between
// them, and in a map " : goto CHAIN" after them.
type Change struct {
	Set        string
	Gone, Come []string
}

const (
	// perMessage elements fit the 64 KiB of a netlink attribute, whose length would wrap around without
	// a word: one takes at most 340 bytes, with two addresses of IPv6 and the longest name of a chain.
	perMessage = 128
	// room is for a whole transaction, which is one datagram, and for the kernel's answers to each of its messages, which are all
	// written before one is read. It is a limit, and no memory is set aside.
	room = 256 << 20
	// patience is for those answers: where the kernel gives a transaction up it sends one for all, and the library waits for the others.
	patience = 10 * time.Second
)

// Apply makes all changes to a table, such as "inet filter", in one transaction, those that go first in each set. network is a descriptor of a network
// namespace; 0: this process's. It needs CAP_NET_ADMIN, and blocks while somebody else changes rules there. It fails if a set is
// missing, or an element that is to go: nothing has changed then. After any other error of the kernel all may have.
func Apply(network int, table string, changes []Change) error {
	t, err := parseTable(table)
	if err != nil {
		return err
	}
	conn, err := nftables.New(nftables.WithNetNSFd(network), nftables.WithSockOptions(prepare))
	if err != nil {
		return err
	}
	for _, c := range changes {
		set := &nftables.Set{Table: t, Name: c.Set}
		if err := errors.Join(queue(conn.SetDeleteElements, set, c.Gone), queue(conn.SetAddElements, set, c.Come)); err != nil {
			return fmt.Errorf("cannot change the set %s: %w", c.Set, err)
		}
	}
	if err := conn.Flush(); err != nil {
		return fmt.Errorf("the kernel does not take the elements of the table %s: %w", table, err)
	}
	return nil
}

// queue has a verb of the library make messages of the elements.
func queue(verb func(*nftables.Set, []nftables.SetElement) error, set *nftables.Set, texts []string) error {
	for some := range slices.Chunk(texts, perMessage) {
		elements := make([]nftables.SetElement, len(some))
		for i, text := range some {
			var err error
			if elements[i], err = parseElement(text); err != nil {
				return err
			}
		}
		if err := verb(set, elements); err != nil {
			return err
		}
	}
	return nil
}

// socket is what the library speaks through.
type socket interface {
	SetReadBuffer(bytes int) error
	SetWriteBuffer(bytes int) error
	SetDeadline(time.Time) error
	Close() error
}

func prepare[S socket](s S) error {
	err := errors.Join(s.SetWriteBuffer(room), s.SetReadBuffer(room), s.SetDeadline(time.Now().Add(patience)))
	if err != nil {
		_ = s.Close() // the library does not
	}
	return err
}

func parseTable(text string) (*nftables.Table, error) {
	families := map[string]nftables.TableFamily{"inet": nftables.TableFamilyINet, "ip": nftables.TableFamilyIPv4, "ip6": nftables.TableFamilyIPv6}
	word, name, _ := strings.Cut(text, " ")
	family, known := families[word]
	if !known || name == "" {
		return nil, fmt.Errorf("%q is not the family and the name of a table", text)
	}
	return &nftables.Table{Family: family, Name: name}, nil
}

func parseElement(text string) (e nftables.SetElement, err error) {
	key, chain, leads := strings.Cut(text, " : goto ")
	if leads {
		e.VerdictData = &expr.Verdict{Kind: expr.VerdictGoto, Chain: chain}
	}
	for part := range strings.SplitSeq(key, " . ") {
		if address, err := netip.ParseAddr(part); err == nil {
			e.Key = append(e.Key, address.AsSlice()...)
			continue
		}
		port, err := strconv.ParseUint(part, 10, 16)
		if err != nil || part == key {
			return e, fmt.Errorf("the element %q has %q, which is no address, nor a port beside one", text, part)
		}
		e.Key = append(binary.BigEndian.AppendUint16(e.Key, uint16(port)), 0, 0) // each part of a key fills registers of 4 bytes
	}
	return e, nil
}

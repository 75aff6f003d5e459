package nftable

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
)

// perMessage elements fit the 64 KiB of a netlink attribute: one takes at most 340 bytes, with two addresses of IPv6 and the
// longest name of a chain. The library would part a longer list, but numbers its elements in 14 bits.
const perMessage = 128

// Set is what a set or a map is declared with.
type Set struct {
	// Key is the fields of which an element has values, one to five. Only their types count: a source can be looked up among destinations.
	Key []Field
	// Leads makes it a map, whose elements lead to chains.
	Leads bool
	// Timeout is when the kernel forgets an element, in whole milliseconds; 0: never.
	Timeout time.Duration
	// Comment is for people who list the table. It is cut to 120 letters, since nft takes 127.
	Comment string
}

// AddSet makes a set or a map without elements.
func (x *Transaction) AddSet(name string, s Set) {
	verb, comment := "add set", fmt.Sprintf("%.120s", s.Comment)
	types := make([]nftables.SetDatatype, len(s.Key))
	for i, f := range s.Key {
		types[i] = f.datatype
	}
	key := nftables.MustConcatSetType(types...)
	declaration := key.Name
	if s.Leads {
		verb, declaration = "add map", declaration+" : verdict"
	}
	if s.Timeout > 0 {
		declaration += fmt.Sprintf("; timeout %dms", s.Timeout.Milliseconds())
	}
	if comment != "" {
		declaration += "; comment " + strconv.Quote(comment)
	}
	x.commands = append(x.commands, command{verb, name + " { type " + declaration + "; }", func(conn *nftables.Conn, t *nftables.Table) error {
		return conn.AddSet(&nftables.Set{
			Table: t, Name: name, KeyType: key, KeyByteOrder: binaryutil.BigEndian, IsMap: s.Leads, DataType: nftables.TypeVerdict, Comment: comment,
			HasTimeout: s.Timeout > 0, Timeout: s.Timeout,
		}, nil)
	}})
}

// DeleteSet removes a set or a map that no rule names any more.
func (x *Transaction) DeleteSet(name string) {
	x.add("delete set", name, func(conn *nftables.Conn, t *nftables.Table) { conn.DelSet(&nftables.Set{Table: t, Name: name}) })
}

// AddElements adds to a set or a map. Elements are in nft's words: addresses and ports, with " . " between them, and in
// a map " : goto CHAIN" after them; Commit sends nothing if one is not. Nobody may change the slice afterwards.
func (x *Transaction) AddElements(set string, elements []string) {
	x.elements("add element", (*nftables.Conn).SetAddElements, set, elements)
}

// DeleteElements undoes AddElements. The kernel refuses it if one is not there.
func (x *Transaction) DeleteElements(set string, elements []string) {
	x.elements("delete element", (*nftables.Conn).SetDeleteElements, set, elements)
}

func (x *Transaction) elements(verb string, queue func(*nftables.Conn, *nftables.Set, []nftables.SetElement) error, set string, texts []string) {
	for some := range slices.Chunk(texts, perMessage) {
		x.commands = append(x.commands, command{verb, set + " { " + strings.Join(some, ", ") + " }", func(conn *nftables.Conn, t *nftables.Table) (err error) {
			elements := make([]nftables.SetElement, len(some))
			for i, text := range some {
				if elements[i], err = parseElement(text); err != nil {
					return err
				}
			}
			return queue(conn, &nftables.Set{Table: t, Name: set}, elements)
		}})
	}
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

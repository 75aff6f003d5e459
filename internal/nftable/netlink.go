package nftable

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
	"syscall"
	"time"

	"github.com/google/nftables"
	"github.com/mdlayher/netlink"
)

const (
	// room is for a whole batch, which is one datagram. It is a limit, and no memory is set aside.
	room = 256 << 20
	// patience is for an answer that the kernel has written by the time it has taken the batch.
	patience = 10 * time.Second
	// atATime is how many commands the library is given at once.
	atATime = 500
)

// batch is the messages of the commands, between one that begins and one that ends the transaction; none without any.
//
// The library makes them, and is given a socket that only keeps them. With a real one it has the kernel repeat each rule, and
// reads every refusal. It keeps each rule until it has sent it, so it gets some at a time, and its batches are made one.
func (x Transaction) batch() (batch []netlink.Message, err error) {
	conn := &nftables.Conn{TestDial: func(sent []netlink.Message) ([]netlink.Message, error) {
		if len(batch) > 0 && len(sent) > 0 {
			batch, sent = batch[:len(batch)-1], sent[1:] // without the end of the one, and the beginning of the other
		}
		batch = append(batch, sent...)
		return nil, io.EOF // no answer, and no error
	}}
	t := x.Table.library()
	for some := range slices.Chunk(x.commands, atATime) {
		for _, c := range some {
			if err := c.queue(conn, t); err != nil {
				return nil, fmt.Errorf("cannot %s in the table %s: %w", c.verb, x.Table, err)
			}
		}
		if err := conn.Flush(); err != nil {
			return nil, fmt.Errorf("cannot make the messages for the table %s: %w", x.Table, err)
		}
	}
	return batch, nil
}

// send asks for an answer to the last command alone. Refusals come without asking, and in order, that of the
// whole batch first: so the first answer tells how it went.
func send(network int, batch []netlink.Message) error {
	for i := range batch {
		batch[i].Header.Flags &^= netlink.Acknowledge | netlink.Echo
		batch[i].Header.PID = 0 // the kernel knows who sends
	}
	batch[len(batch)-2].Header.Flags |= netlink.Acknowledge
	socket, err := netlink.Dial(syscall.NETLINK_NETFILTER, &netlink.Config{NetNS: network})
	if err != nil {
		return err
	}
	// The answer has told all, and the rules are in force. Who closes waits 10 ms more, until the kernel has freed the former ones.
	defer func() { go func() { _ = socket.Close() }() }()
	// Refusals that find no room are to be dropped without a word: that word would come before the first of them.
	if err := errors.Join(socket.SetWriteBuffer(room), socket.SetOption(netlink.NoENOBUFS, true)); err != nil {
		return err
	}
	if err := write(socket, batch); err != nil {
		return err
	}
	if err := socket.SetReadDeadline(time.Now().Add(patience)); err != nil {
		return err
	}
	_, err = socket.Receive()
	return err
}

// write is the socket's SendMessages, which lets the datagram grow and so takes five times its size: some 25 MB for 1,000 policies.
func write(socket *netlink.Conn, batch []netlink.Message) error {
	size := 0
	for _, m := range batch {
		size += int(m.Header.Length)
	}
	datagram := make([]byte, 0, size)
	for _, m := range batch {
		one, err := m.MarshalBinary()
		if err != nil {
			return err
		}
		datagram = append(datagram, one...)
	}
	raw, err := socket.SyscallConn()
	if err != nil {
		return err
	}
	var refused error
	err = raw.Control(func(fd uintptr) { _, refused = syscall.Write(int(fd), datagram) }) //nolint:gosec // a descriptor
	return errors.Join(err, refused)
}

// From the kernel's nf_tables.h.
const (
	getChain   = 10<<8 | 4 // NFNL_SUBSYS_NFTABLES, NFT_MSG_GETCHAIN
	chainTable = 1         // NFTA_CHAIN_TABLE
	chainUse   = 6         // NFTA_CHAIN_USE, which the library leaves out
)

// countUses asks for all chains of the family: the kernel does not select them by their table.
func countUses(network int, t Table) (uses int, err error) {
	socket, err := netlink.Dial(syscall.NETLINK_NETFILTER, &netlink.Config{NetNS: network})
	if err != nil {
		return 0, err
	}
	defer func() { _ = socket.Close() }() // the answer has told all
	if err := socket.SetReadDeadline(time.Now().Add(patience)); err != nil {
		return 0, err
	}
	header := []byte{byte(families()[t.Family]), 0, 0, 0} // nfgenmsg, with which each answer begins too
	chains, err := socket.Execute(netlink.Message{Header: netlink.Header{Type: getChain, Flags: netlink.Request | netlink.Dump}, Data: header})
	if err != nil {
		return 0, err
	}
	for _, chain := range chains {
		if chain.Header.Flags&netlink.DumpInterrupted != 0 {
			return 0, errors.New("they have changed meanwhile")
		}
		table, use, err := readChain(chain.Data[len(header):])
		if err != nil {
			return 0, err
		}
		if table == t.Name {
			uses += use
		}
	}
	return uses, nil
}

func readChain(attributes []byte) (table string, use int, err error) {
	all, err := netlink.NewAttributeDecoder(attributes)
	if err != nil {
		return "", 0, err
	}
	all.ByteOrder = binary.BigEndian
	for all.Next() {
		switch all.Type() {
		case chainTable:
			table = all.String()
		case chainUse:
			use = int(all.Uint32())
		}
	}
	return table, use, all.Err()
}

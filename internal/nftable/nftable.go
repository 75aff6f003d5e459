// Package nftable changes one table of nftables by netlink, in transactions. The program nft reads all chains and sets
// of a table before it changes anything there: among 1,000 policies that takes up to 40 ms (ADR 0036).
//
// All that a Transaction does it can say in nft's words too. Tests hold the two against each other.
package nftable

import (
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/userdata"
)

// Family says which packets a table sees.
type Family string

// The families, as nft calls them.
const (
	Inet Family = "inet" // those of IPv4 and of IPv6
	IP   Family = "ip"
	IP6  Family = "ip6"
)

// families are all that the kernel has, with its numbers.
func families() map[Family]nftables.TableFamily {
	return map[Family]nftables.TableFamily{
		Inet: nftables.TableFamilyINet, IP: nftables.TableFamilyIPv4, IP6: nftables.TableFamilyIPv6,
		"arp": nftables.TableFamilyARP, "bridge": nftables.TableFamilyBridge, "netdev": nftables.TableFamilyNetdev,
	}
}

// Table names one.
type Table struct {
	Family Family
	Name   string
}

// String is family and name, as nft wants them.
func (t Table) String() string { return string(t.Family) + " " + t.Name }

func (t Table) library() *nftables.Table {
	return &nftables.Table{Family: families()[t.Family], Name: t.Name}
}

// List is the tables that there are, of every family. See Transaction.Commit for network.
func List(network int) (tables []Table, err error) {
	all, err := (&nftables.Conn{NetNS: network}).ListTables()
	if err != nil {
		return nil, fmt.Errorf("cannot list the tables of nftables: %w", err)
	}
	for _, t := range all {
		for family, number := range families() {
			if t.Family == number {
				tables = append(tables, Table{family, t.Name})
			}
		}
	}
	return tables, nil
}

// Transaction is commands for a table, which the kernel takes all or none of. It follows them in their order: what is referred to
// must come before what refers to it, and go after. With a Table alone it has none.
type Transaction struct {
	Table    Table
	commands []command
}

type command struct {
	verb, rest string // in nft's words, before and after the table
	queue      func(*nftables.Conn, *nftables.Table) error
}

func (x *Transaction) add(verb, rest string, queue func(*nftables.Conn, *nftables.Table)) {
	x.commands = append(x.commands, command{verb, rest, func(conn *nftables.Conn, t *nftables.Table) error {
		queue(conn, t)
		return nil
	}})
}

// String is a script for nft -f that does the same, a line a command.
func (x Transaction) String() string {
	var script strings.Builder
	for _, c := range x.commands {
		fmt.Fprintln(&script, strings.TrimSpace(c.verb+" "+x.Table.String()+" "+c.rest))
	}
	return script.String()
}

// AddTable makes the table, unless it is there.
func (x *Transaction) AddTable() {
	x.add("add table", "", func(conn *nftables.Conn, t *nftables.Table) { conn.AddTable(t) })
}

// DeleteTable removes the table and all that is in it, if it is there.
func (x *Transaction) DeleteTable() {
	x.AddTable() // to delete what is not there is an error
	x.add("delete table", "", (*nftables.Conn).DelTable)
}

// Commit has the kernel follow the commands. network is a descriptor of a network namespace; 0: this process's. It needs
// CAP_NET_ADMIN, and blocks while the kernel works on them, or on somebody else's there. Where the kernel refuses
// a command nothing has changed, and the error is of the first; where its answer cannot be read all may have.
func (x Transaction) Commit(network int) error {
	batch, err := x.batch()
	if err != nil || len(batch) == 0 {
		return err
	}
	switch err := send(network, batch); {
	case errors.Is(err, fs.ErrNotExist):
		return fmt.Errorf("cannot change the table %s: the kernel lacks what a command names, or a module of nftables (kuorum doctor looks for those): %w", x.Table, err)
	case err != nil:
		return fmt.Errorf("cannot change the table %s: %w", x.Table, err)
	}
	return nil
}

// Try tells why Commit would fail where the table is not there, and changes nothing: the commands go to a
// table of another name, which is deleted in the same transaction. So no packet meets its rules.
func (x Transaction) Try(network int) error {
	trial := Transaction{Table{x.Table.Family, x.Table.Name + "-trial"}, slices.Clone(x.commands)}
	trial.DeleteTable()
	return trial.Commit(network)
}

// Rules counts the commands that add one.
func (x Transaction) Rules() (n int) {
	for _, c := range x.commands {
		if c.verb == addRule {
			n++
		}
	}
	return n
}

// Rules counts those of a chain; one that is not there, or whose table is not, has none. See Commit for network.
func (t Table) Rules(network int, chain string) (int, error) {
	comments, err := t.Comments(network, chain)
	return len(comments), err
}

// Comments has one for each of the Rules, in their order; it is empty where a rule has none.
func (t Table) Comments(network int, chain string) ([]string, error) {
	conn := &nftables.Conn{NetNS: network}
	rules, err := conn.GetRules(t.library(), &nftables.Chain{Name: chain})
	if err != nil {
		return nil, fmt.Errorf("cannot read the chain %s of the table %s: %w", chain, t, err)
	}
	comments := make([]string, len(rules))
	for i, rule := range rules {
		comments[i], _ = userdata.GetString(rule.UserData, userdata.TypeComment)
	}
	return comments, nil
}

// Uses counts the rules of a table, and on top of that each rule and element of a map that leads to a chain. The kernel
// keeps that number for each chain, so no rule is read: to list them takes it the square of their number in time.
// A table that is not there has none. It fails if somebody changes any table meanwhile. See Commit for network.
func (t Table) Uses(network int) (int, error) {
	uses, err := countUses(network, t)
	if err != nil {
		return 0, fmt.Errorf("cannot read the chains of the table %s: %w", t, err)
	}
	return uses, nil
}

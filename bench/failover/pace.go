package main

import (
	"errors"
	"flag"
	"fmt"
	"strings"
	"time"
)

// pace is the time from one probe to the next: for reads on a kept connection, writes, and reads on new connections. It is a flag.Value.
type pace struct{ read, write, connect time.Duration }

func paceFlag(flags *flag.FlagSet) *pace {
	p := &pace{5 * time.Millisecond, 5 * time.Millisecond, 5 * time.Millisecond}
	flags.Var(p, "every", "from one probe to the next: one time for all, or READ,WRITE,CONNECT")
	return p
}

func (p *pace) String() string { return fmt.Sprintf("%v,%v,%v", p.read, p.write, p.connect) }

func (p *pace) Set(text string) (err error) {
	words := strings.Split(text, ",")
	if len(words) != 1 && len(words) != 3 {
		return errors.New("say one time, or three")
	}
	for i, into := range []*time.Duration{&p.read, &p.write, &p.connect} {
		if *into, err = time.ParseDuration(words[i%len(words)]); err != nil || *into <= 0 {
			return fmt.Errorf("%q is no time like 5ms", words[i%len(words)])
		}
	}
	return nil
}

func (p *pace) faster(times time.Duration) *pace {
	return &pace{p.read / times, p.write / times, p.connect / times}
}

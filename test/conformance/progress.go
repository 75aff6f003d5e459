package main

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
)

// state is how a spec has ended.
type state string

const (
	passed  state = "passed"
	failed  state = "failed"
	skipped state = "skipped" // by itself: it has found that it makes no sense here
)

// outcomes are those of specs, by their names.
type outcomes map[string]state

func (o outcomes) count(s state) int {
	n := 0
	for _, has := range o {
		if has == s {
			n++
		}
	}
	return n
}

// has tells whether there is a spec with that in its name.
func (o outcomes) has(part string) bool {
	for name := range o {
		if strings.Contains(name, part) {
			return true
		}
	}
	return false
}

func (o outcomes) summary() string {
	lines := []string{fmt.Sprintf("%d passed, %d failed, %d skipped", o.count(passed), o.count(failed), o.count(skipped))}
	for _, s := range []state{failed, skipped} {
		for _, name := range slices.Sorted(maps.Keys(o)) {
			if o[name] == s {
				lines = append(lines, string(s)+": "+name)
			}
		}
	}
	return strings.Join(lines, "\n") + "\n"
}

// readOutcomes reads the logs of all runs, of which the last counts.
func readOutcomes(dir string) (outcomes, error) {
	logs, err := filepath.Glob(filepath.Join(dir, "*.log")) // in the order of their times
	if err != nil {
		return nil, err
	}
	all := outcomes{}
	for _, log := range logs {
		text, err := os.ReadFile(log)
		if err != nil {
			return nil, err
		}
		p := newProgress(io.Discard)
		_, _ = p.Write(text) // it never fails
		maps.Copy(all, p.ended)
	}
	return all, nil
}

// progress reads what ginkgo says with -v, and tells how many specs have ended.
type progress struct {
	to    io.Writer
	start time.Time
	told  time.Time
	total int // of specs that will run; -1 until it is known
	done  int // of those; two may have the same name
	ended outcomes

	rest  []byte // of a line that has not ended
	ruled bool   // the line before was a ruler
	title string // the line after the last ruler: a spec's name, when only one runs at a time
	how   string // ginkgo's word for the spec whose name is in the next line; when several run, it comes last
}

func newProgress(to io.Writer) *progress {
	return &progress{to: to, start: time.Now(), total: -1, ended: outcomes{}}
}

func (p *progress) Write(text []byte) (int, error) {
	p.rest = append(p.rest, text...)
	for {
		line, rest, whole := bytes.Cut(p.rest, []byte("\n"))
		if !whole {
			return len(text), nil
		}
		p.line(string(line))
		p.rest = rest
	}
}

var (
	willRun = regexp.MustCompile(`^Will run (\d+) of \d+ specs$`)
	result  = regexp.MustCompile(`^[•S] (?:\[([A-Z ]+)\] )?\[[0-9.]+ seconds\]$`)
	// place in a spec where it has ended; and labels, which follow its name.
	beside = regexp.MustCompile(`\[(?:It|\w+Each|DeferCleanup \(Each\))\] | \[[^\[\]]*\]$`)
)

func (p *progress) line(line string) {
	ruled := p.ruled
	p.ruled = strings.HasPrefix(line, "----------") && strings.Trim(line, "-") == ""
	match := result.FindStringSubmatch(line)
	switch {
	case p.how != "":
		p.end(line, p.how)
		p.how = ""
	// Reports of what an interrupted spec was doing have rulers of their own.
	case match != nil && (ruled || !strings.HasPrefix(p.title, "[")):
		p.how = wordOf(match)
	case match != nil:
		p.end(p.title, wordOf(match))
	case ruled:
		p.title = line
	case p.done >= p.total: // the first suite, or another after it
		if match := willRun.FindStringSubmatch(line); match != nil {
			more, _ := strconv.Atoi(match[1])
			p.total = p.done + more
		}
	}
}

// wordOf is how a spec has ended, by a match of result.
func wordOf(match []string) string { return cmp.Or(strings.ToLower(match[1]), string(passed)) }

func stateOf(word string) state {
	if how := state(word); how == passed || how == skipped {
		return how
	}
	return failed // or panicked, timed out, interrupted
}

func (p *progress) end(title, word string) {
	name, how := beside.ReplaceAllString(title, ""), stateOf(word)
	if p.ended[name] != failed { // a namesake may have
		p.ended[name] = how
	}
	p.done++
	if how == failed {
		fmt.Fprintln(p.to, word+":", name)
	}
	if time.Since(p.told) < 30*time.Second && p.done < p.total {
		return
	}
	p.told = time.Now()
	left := time.Since(p.start) / time.Duration(p.done) * time.Duration(p.total-p.done)
	fmt.Fprintf(p.to, "%d of %d done, %d failed, about %s left\n", p.done, p.total, p.ended.count(failed), left.Round(time.Minute))
}

// whole fails unless all specs that were to run have ended: the suite may have crashed.
func (p *progress) whole() error {
	if p.total < 0 {
		return errors.New("the suite has not begun")
	}
	if p.done < p.total {
		return fmt.Errorf("only %d of %d specs have ended", p.done, p.total)
	}
	return nil
}

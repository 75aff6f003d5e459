package cluster

import (
	"fmt"
	"strings"
	"unicode/utf8"
)

// Exit codes of kuorum. They are API: scripts rely on them, so none is ever
// given a second meaning.
const (
	ExitOK          = 0
	ExitError       = 1
	ExitUsage       = 2
	ExitDegraded    = 3
	ExitNoQuorum    = 4 // no quorum, or unreachable
	ExitRefused     = 5 // by a safety guard
	ExitTimeout     = 6
	ExitInterrupted = 130
)

// Problem is an error that a person can act on: what happened, why, and what
// to do about it. It is printed once, by cli.
type Problem struct {
	What string // one line, no trailing period
	Why  string // cause, may be empty; several causes stand one a line
	Do   string // a command to paste or a sentence, may be empty
	Log  string // path of the log that says more, may be empty
	Exit int    // exit code; 0 means ExitError
	Err  error  // wrapped cause, may be nil
	// GoesOn: the work goes on without the command, which must not be given again. So it is after ^C too.
	GoesOn bool
}

// Error puts What, Why and the wrapped error on one line, for logs. A person
// is shown the parts.
func (p *Problem) Error() string {
	parts := []string{p.What}
	if p.Why != "" {
		parts = append(parts, strings.ReplaceAll(p.Why, "\n", "; "))
	}
	if p.Err != nil {
		parts = append(parts, p.Err.Error())
	}
	return strings.Join(parts, ": ")
}

// Unwrap returns the wrapped cause.
func (p *Problem) Unwrap() error { return p.Err }

// ExitCode is the code the process ends with; never 0.
func (p *Problem) ExitCode() int {
	if p.Exit == 0 {
		return ExitError
	}
	return p.Exit
}

// NoSuch is the problem of a word that is none of those that are known. It says which there
// are, and which was perhaps meant.
func NoSuch[Word ~string](what, word string, known []Word) *Problem {
	words := make([]string, 0, len(known))
	for _, k := range known {
		words = append(words, string(k))
	}
	why := "there are " + strings.Join(words, ", ")
	if close := Closest(word, words); close != "" {
		why = fmt.Sprintf("did you mean %s? %s", close, why)
	}
	return &Problem{What: fmt.Sprintf("there is no %s %q", what, word), Why: why, Exit: ExitUsage}
}

// Count is a number and its noun: 1 voter, 3 voters.
func Count(n int, noun string) string {
	if n == 1 {
		return "1 " + noun
	}
	return fmt.Sprintf("%d %ss", n, noun)
}

// List is "a", "a and b", or "a, b and c".
func List(words []string) string {
	if len(words) < 2 {
		return strings.Join(words, "")
	}
	last := len(words) - 1
	return strings.Join(words[:last], ", ") + " and " + words[last]
}

// Wrap breaks text into lines of at most width characters, but for words that are longer.
func Wrap(text string, width int) string {
	var lines []string
	line := ""
	for word := range strings.FieldsSeq(text) {
		if line != "" && utf8.RuneCountInString(line)+1+utf8.RuneCountInString(word) > width {
			lines = append(lines, line)
			line = ""
		}
		line = strings.TrimPrefix(line+" "+word, " ")
	}
	return strings.Join(append(lines, line), "\n")
}

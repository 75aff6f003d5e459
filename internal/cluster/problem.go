package cluster

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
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

// Limits of what a report repeats of a bad file: a file of nonsense should
// not scroll the useful lines away.
const (
	maxIssues = 50
	maxQuoted = 80 // bytes
)

// position is a place in a file, counted from 1; 0 means "not known".
type position struct{ line, column int }

// issue is one thing wrong with a spec. paths are the fields it is about: the
// first is shown, the others (the range an address is missing from, say) tell
// whether the issue follows from one that is already reported.
type issue struct {
	at    position
	paths []string
	text  string
}

// report makes the Problem of a spec with issues, which stand in the order of
// the file. file may be empty: the spec then comes from code or flags.
func report(what, file string, issues []issue) *Problem {
	slices.SortStableFunc(issues, func(a, b issue) int {
		return cmp.Or(cmp.Compare(a.at.line, b.at.line), cmp.Compare(a.at.column, b.at.column))
	})
	var lines []string
	for _, i := range issues[:min(len(issues), maxIssues)] {
		lines = append(lines, i.in(file))
	}
	if more := len(issues) - maxIssues; more > 0 {
		lines = append(lines, fmt.Sprintf("... and %d more", more))
	}
	problems := "problems"
	if len(issues) == 1 {
		problems = "problem"
	}
	return &Problem{
		What: fmt.Sprintf("%s: %d %s", what, len(issues), problems),
		Why:  strings.Join(lines, "\n"),
		Exit: ExitUsage,
	}
}

// in writes the issue as "FILE:LINE:COLUMN: FIELD: TEXT", without the parts
// that are not known.
func (i issue) in(file string) string {
	var b strings.Builder
	if file != "" {
		b.WriteString(file)
		for _, n := range []int{i.at.line, i.at.column} {
			if n > 0 {
				b.WriteString(":" + strconv.Itoa(n))
			}
		}
		b.WriteString(": ")
	}
	if len(i.paths) > 0 && i.paths[0] != "" {
		b.WriteString(shorten(i.paths[0]) + ": ")
	}
	b.WriteString(i.text)
	return b.String()
}

// child is the path of a mapping's key: "spec.network", or, for keys that
// would be ambiguous or unprintable like that, labels["example.com/rack"].
func child(path, key string) string {
	if key == "" || strings.ContainsFunc(key, notPlain) {
		return path + "[" + strconv.Quote(key) + "]"
	}
	if path == "" {
		return key
	}
	return path + "." + key
}

// item is the path of a list's item: "spec.nodes[2]".
func item(path string, index int) string {
	return path + "[" + strconv.Itoa(index) + "]"
}

// parent is the path around path; that of a top-level field is "".
func parent(path string) string {
	// Quoted keys hold anything, but nothing lies below them.
	if before, _, found := strings.Cut(path, `["`); found {
		return before
	}
	return path[:max(0, strings.LastIndexAny(path, ".["))]
}

func notPlain(r rune) bool {
	plain := 'a' <= r && r <= 'z' || 'A' <= r && r <= 'Z' || '0' <= r && r <= '9' || r == '-' || r == '_'
	return !plain
}

// quote shows text a user wrote, on one line and not at any length. It leaves out a URL's user and password: errors get into logs.
func quote(text string) string {
	if scheme, at := strings.Index(text, "://"), strings.LastIndex(text, "@"); scheme >= 0 && at > scheme {
		text = text[:scheme] + "://***" + text[at:]
	}
	return strconv.Quote(shorten(text))
}

func shorten(text string) string {
	if len(text) <= maxQuoted {
		return text
	}
	cut := maxQuoted
	for !utf8.RuneStart(text[cut]) {
		cut--
	}
	return text[:cut] + "..."
}

// didYouMean is `, did you mean "X"?` with the known word closest to the one
// written, or nothing when none is close.
func didYouMean(written string, known []string) string {
	if word := Closest(written, known); word != "" {
		return fmt.Sprintf(", did you mean %q?", word)
	}
	return ""
}

// Closest is the known word at the smallest edit distance from the one
// written, whatever the case of letters, or "" when more than two edits or
// half of the word would have to change.
func Closest(written string, known []string) string {
	best, found := 3, ""
	for _, word := range known {
		if abs(len(word)-len(written)) >= best {
			continue
		}
		d := distance(strings.ToLower(written), strings.ToLower(word))
		if d < best && 2*d <= len(word) {
			best, found = d, word
		}
	}
	return found
}

// distance is the number of bytes to insert, delete or replace to make one
// word out of the other (Levenshtein).
func distance(a, b string) int {
	row := make([]int, len(b)+1)
	for j := range row {
		row[j] = j
	}
	for i := range len(a) {
		diagonal := row[0]
		row[0] = i + 1
		for j := range len(b) {
			cost := diagonal
			if a[i] != b[j] {
				cost++
			}
			diagonal = row[j+1]
			row[j+1] = min(cost, row[j+1]+1, row[j]+1)
		}
	}
	return row[len(b)]
}

func abs(n int) int { return max(n, -n) }

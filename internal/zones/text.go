package zones

import (
	"fmt"
	"io"
	"os"
	"regexp"
	"strings"

	"kuorum/internal/component"
)

// word is one of a Corefile, or a comment. Upstream's lexer ends a comment that follows a word
// immediately at the next space.
var word = regexp.MustCompile(`"(?:\\[\s\S]|[^"\\])*"?|#[^\n]*|[^\s\v\x{85}\p{Z}"#][^\s\v\x{85}\p{Z}#]*(?:#[^\s\v\x{85}\p{Z}]*)?`)

// binds is refused before a trial: at the address of the machine's own CoreDNS that would get its share of pods' queries.
var binds = regexp.MustCompile(`(?m)^[ \t]*bind[ \t]`)

// files are what CoreDNS is to import for the data of the ConfigMap.
func files(data map[string]string, own []string) (map[string]string, error) {
	if err := loops(data, own); err != nil {
		return nil, err
	}
	all := map[string]string{}
	for name, text := range data {
		if !imported.MatchString(name) {
			continue
		}
		if binds.MatchString(text) {
			return nil, fmt.Errorf("%s: leave out bind: every block is at the address of the cluster's DNS", name)
		}
		placed, err := place(text)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", name, err)
		}
		if strings.HasSuffix(name, ".override") {
			placed = text // it is in a server block already
		}
		all[name] = placed
	}
	return all, nil
}

// loops is the refusal that a trial at another address would not come to: of a server that asks itself without end. A zone
// may become that with a change of the files that it names.
func loops(zones map[string]string, own []string) error {
	for name, text := range zones {
		if !imported.MatchString(name) {
			continue
		}
		whole := text + named(text)
		for _, address := range own {
			asks := regexp.MustCompile(`(?m)^[^#;\n]*\b(forward|nameserver)\b[^#\n]*\b` + regexp.QuoteMeta(address) + `\b`)
			if asks.MatchString(whole) {
				return refusal(fmt.Sprintf("%s: %s is the DNS server that this is for: it would ask itself", name, address))
			}
		}
	}
	return nil
}

// named is what the files of this machine say that text names: a zone may forward to whom
// /etc/resolv.conf has. Of each it is the first 64 KiB.
func named(text string) string {
	var all strings.Builder
	for _, w := range word.FindAllString(text, -1) {
		path := strings.Trim(w, `"`)
		if info, err := os.Stat(path); !strings.HasPrefix(path, "/") || err != nil || !info.Mode().IsRegular() {
			continue
		}
		if file, err := os.Open(path); err == nil {
			all.WriteByte('\n')
			_, _ = io.Copy(&all, io.LimitReader(file, 64<<10)) // CoreDNS itself says what it cannot read
			_ = file.Close()
		}
	}
	return all.String()
}

// place has each server block of text listen where the Corefile's own does: without a word about
// that CoreDNS would be at every address of the machine, and never asked at the one that pods use.
// Lines keep their numbers. A text that closes more blocks than it opens, or fewer, would change
// those around it.
func place(text string) (string, error) {
	var out strings.Builder
	depth, end, before := 0, 0, ""
	for _, at := range word.FindAllStringIndex(text, -1) {
		now := text[at[0]:at[1]]
		switch strings.Trim(now, `"`) {
		case "{":
			if depth++; depth == 1 && !strings.HasPrefix(before, "(") { // that would be a snippet
				out.WriteString(text[end:at[1]] + " import " + component.CustomDNSBind)
				if line, _, _ := strings.Cut(text[at[1]:], "\n"); strings.TrimSpace(line) != "" {
					out.WriteByte('\n')
				}
				end = at[1]
			}
		case "}":
			depth--
		}
		if depth < 0 {
			break
		}
		before = now
	}
	if depth != 0 {
		return "", fmt.Errorf("the braces of its blocks do not match")
	}
	return out.String() + text[end:], nil
}

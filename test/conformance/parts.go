package main

import (
	"slices"
	"strconv"
	"strings"
)

// floods is the file of specs of which one has a Deployment mutated to 1337 replicas. Hundreds of pods
// start, and keep a small computer busy for minutes after the spec has ended: they come last.
const floods = "e2e/apimachinery/mutatingadmissionpolicy.go"

// inAHurry are specs that have the 100 s in which a pod ends to call kubectl exec 10 or 15 times, and half of it is spent waiting. Upstream does
// not mark them [Serial], but beside others on a small computer each call takes seconds, and the pod is gone before the last.
func inAHurry() []string {
	const fallback = "[sig-network] Services should fallback to local terminating endpoints when there are no ready endpoints with "
	return []string{fallback + "externalTrafficPolicy=Local", fallback + "internalTrafficPolicy=Local"}
}

// part is the specs that one ginkgo runs.
type part struct {
	focus, skip string // regular expressions for names
	file        string // a flag that chooses by the source
	labels      string
	procs       int
}

// parts have each spec that o chooses once: first those that may run beside others, then those that may not.
func (o options) parts() []part {
	const calm = "--skip-file=" + floods
	parts := []part{
		{o.focus, either(anyOf(inAHurry()...), o.skip), calm, "!Serial", o.procs},
		{o.focus, o.skip, calm, "Serial", 1},
	}
	// Of two expressions to focus on ginkgo wants one to match, not both.
	if chosen := slices.DeleteFunc(inAHurry(), func(name string) bool { return !o.chooses(name) }); len(chosen) > 0 {
		parts = append(parts, part{anyOf(chosen...), "", calm, "!Serial", 1})
	}
	return append(parts, part{o.focus, o.skip, "--focus-file=" + floods, "", 1})
}

func (p part) flags() []string {
	flags := []string{"--focus=" + p.focus, p.file, "--label-filter=" + p.labels, "--procs=" + strconv.Itoa(p.procs)}
	if p.skip != "" {
		flags = append(flags, "--skip="+p.skip)
	}
	return flags
}

// either matches what one of two regular expressions does. The second may be missing.
func either(first, second string) string { return strings.TrimSuffix(first+"|"+second, "|") }

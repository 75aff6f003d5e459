package cli

import (
	"cmp"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"
)

// talk writes for people, on stderr.
func (a *app) talk(format string, args ...any) {
	if !a.quiet {
		fmt.Fprint(a.process.Err, a.addressed(fmt.Sprintf(format, args...)))
	}
}

// show writes a result for people, on stdout. What programs read does not go through it: that is the
// same whoever asks, and has the cluster's name in a field.
func (a *app) show(text string) error {
	_, err := io.WriteString(a.process.Out, a.addressed(text))
	return err
}

// addressed is text whose commands can be pasted: they name the lab that this one works on, unless they
// would choose it without. Those who advise, agents among them, cannot know how many labs there are.
func (a *app) addressed(text string) string {
	if a.cluster == "" || !strings.Contains(text, "kuorum ") || onMachine() {
		return text
	}
	if a.goesWithoutSaying(a.cluster) {
		return text
	}
	return withCluster(text, a.cluster)
}

// goesWithoutSaying tells whether the next command would choose that lab by itself, with
// this one's KUORUM_CLUSTER and without: that may have been set for this one alone.
func (a *app) goesWithoutSaying(name string) bool {
	store, err := a.store()
	if err != nil {
		return false
	}
	names, err := store.Names()
	if err != nil || cmp.Or(a.process.Env("KUORUM_CLUSTER"), name) != name {
		return false
	}
	return a.currentContext(names) == name || slices.Equal(names, []string{name})
}

// choosers are the commands that work on the chosen cluster.
func choosers() []string {
	return []string{"certs", "config", "crictl", "ctr", "doctor", "down", "etcd", "etcdctl", "fault", "image", "kubectl", "lab", "lb", "leader", "logs", "node", "status", "token"}
}

// withCluster gives -c name to the choosers in text, but for those that a console runs on a machine (after --),
// and a down that has the name already.
func withCluster(text, name string) string {
	command := regexp.MustCompile(`(-- |^|[\s(])kuorum ([a-z]+)( ` + regexp.QuoteMeta(name) + `\b)?`)
	return command.ReplaceAllStringFunc(text, func(found string) string {
		parts := command.FindStringSubmatch(found)
		before, word, named := parts[1], parts[2], parts[3]
		if before == "-- " || !slices.Contains(choosers(), word) || word == "down" && named != "" {
			return found
		}
		return before + "kuorum -c " + name + " " + word + named
	})
}

package condition

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"kuorum/internal/kubeapi"
)

// script tells one event each second.
type script []kubeapi.Event

func (s script) Follow(_ context.Context, _ string, heed func(kubeapi.Event)) {
	for _, e := range s {
		heed(e)
		<-time.After(time.Second)
	}
}

// node has these conditions, each "Type=Status" or "Type=Status=message".
func node(conditions ...string) kubeapi.Event {
	var list []string
	for _, c := range conditions {
		parts := strings.SplitN(c+"=", "=", 3)
		list = append(list, fmt.Sprintf(`{"type":%q,"status":%q,"message":%q}`, parts[0], parts[1], strings.TrimSuffix(parts[2], "=")))
	}
	return kubeapi.Event{Kind: kubeapi.Put, Name: "w1", Object: fmt.Appendf(nil, `{"status":{"conditions":[%s]}}`, strings.Join(list, ","))}
}

func TestWatch(t *testing.T) {
	begun, synced := kubeapi.Event{Kind: kubeapi.Begun}, kubeapi.Event{Kind: kubeapi.Synced}
	failed, gone := kubeapi.Event{Kind: kubeapi.Failed, Err: errors.New("refused")}, kubeapi.Event{Kind: kubeapi.Gone, Name: "w1"}
	well, ill := node("MemoryPressure=False", "Ready=True"), node("Ready=False=no network")
	for name, c := range map[string]struct {
		told script
		want []string
	}{
		"well":                   {told: script{begun, well, synced}},
		"not listed to the end":  {script{begun}, []string{"its Node has not been read yet"}},
		"nothing told yet":       {nil, []string{"its Node has not been read yet"}},
		"not ready":              {script{begun, ill, synced}, []string{"Ready for 1s: no network"}},
		"ready again":            {told: script{begun, ill, synced, well}},
		"another reason":         {script{begun, ill, synced, node("Ready=Unknown=silent")}, []string{"Ready for 2s: silent"}},
		"ready in between":       {script{begun, ill, synced, well, ill}, []string{"Ready for 1s: no network"}},
		"listed anew":            {script{begun, ill, synced, begun, ill, synced}, []string{"Ready for 4s: no network"}},
		"the API is away":        {script{begun, ill, synced, failed}, []string{"refused"}},
		"the API is back":        {script{begun, ill, synced, failed, synced}, []string{"Ready for 1s: no network"}},
		"never registered":       {script{begun, synced}, []string{"missing for 1s: there is no Node of that name"}},
		"deleted":                {script{begun, well, synced, gone}, []string{"missing for 1s: there is no Node of that name"}},
		"deleted during a break": {script{begun, well, synced, failed, begun, synced}, []string{"missing for 1s: there is no Node of that name"}},
		"without conditions":     {script{begun, node(), synced}, []string{"Ready for 1s: the Node gives no reason"}},
		"somebody else's":        {told: script{begun, node("Ready=True", "EtcdIsVoter=True", "KernelDeadlock=False"), synced}},
		"a silent kubelet":       {script{begun, node("PIDPressure=Unknown", "Ready=Unknown=silent"), synced}, []string{"Ready for 1s: silent"}},
		"one pressure after another": {
			script{begun, node("DiskPressure=True=full", "Ready=True"), synced, node("DiskPressure=True=full", "MemoryPressure=True=short", "Ready=True")},
			[]string{"MemoryPressure for 1s: short", "DiskPressure for 2s: full"},
		},
		"many long lines": {script{begun, node("Ready=False=" + strings.Repeat("a\n ", 999)), synced}, []string{"Ready for 1s: " + strings.Repeat("a ", 250)}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var w Watch
				w.Run(t.Context(), c.told, "w1")
				var got []string
				all, unwatched := w.Bad()
				if unwatched != "" {
					got = append(got, unwatched)
				}
				for _, bad := range all {
					if bad.Missing {
						bad.Type = "missing"
					}
					got = append(got, fmt.Sprintf("%s for %s: %s", bad.Type, time.Since(bad.Since), bad.Message))
				}
				if diff := cmp.Diff(c.want, got); diff != "" {
					t.Errorf("(-want +got):\n%s", diff)
				}
			})
		})
	}
}

package shutdown

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"kuorum/internal/kubeapi"
)

// admin is an api in which objects have their names for UIDs.
type admin struct {
	*api
	fails   map[string]error // by "get", or the UID of what is to be deleted
	deleted []string
}

func (a *admin) Get(_ context.Context, _ string, into any) error {
	if err := a.fails["get"]; err != nil {
		return err
	}
	return json.Unmarshal([]byte(`{"metadata":{"uid":"w1"}}`), into)
}

func (a *admin) DeleteUID(_ context.Context, path, uid string) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if !strings.HasSuffix(path, "/"+uid) {
		return kubeapi.ErrConflict
	}
	if a.fails[uid] == nil {
		a.deleted = append(a.deleted, uid)
	}
	return a.fails[uid]
}

func TestDeleteNode(t *testing.T) {
	refused := errors.New("a webhook refuses")
	for name, c := range map[string]struct {
		fails   map[string]error
		deleted []string
		took    time.Duration
		err     string
		warns   bool
	}{
		"replicas go with it":    {deleted: []string{"old", "w1", "web"}, took: spread},
		"it has no object":       {fails: map[string]error{"get": kubeapi.ErrNotFound}, deleted: []string{"old", "web"}, took: spread},
		"there is no API":        {fails: map[string]error{"get": refused}, err: "still there"},
		"another has its name":   {fails: map[string]error{"w1": kubeapi.ErrConflict}, deleted: []string{"old", "web"}, took: spread},
		"it cannot be deleted":   {fails: map[string]error{"w1": refused}, took: spread, err: "still there"},
		"a pod has gone":         {fails: map[string]error{"web": kubeapi.ErrNotFound}, deleted: []string{"old", "w1"}, took: spread},
		"a pod keeps no removal": {fails: map[string]error{"web": refused}, deleted: []string{"old", "w1"}, took: spread, warns: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				a := &admin{fails: c.fails, api: &api{
					pods: map[string]string{"web": "True", "old": "False", "db-0": "True", "job": "True", "bare": "True"},
					owners: map[string]string{
						"web": `{"apiVersion":"apps/v1","kind":"ReplicaSet"}`, "old": `{"apiVersion":"v1","kind":"ReplicationController"}`,
						"db-0": `{"apiVersion":"apps/v1","kind":"StatefulSet"}`, "job": `{"apiVersion":"batch/v1","kind":"Job"}`,
					},
					changes: []change{{Kind: kubeapi.Synced}},
				}}
				var log strings.Builder
				r := Removal{API: a, Log: slog.New(slog.NewTextHandler(&log, nil))}
				checkEnd(t, func(ctx context.Context) error { return r.DeleteNode(ctx, "w1") }, c.took, c.err)
				slices.Sort(a.deleted)
				if diff := cmp.Diff(c.deleted, a.deleted); diff != "" || (log.Len() > 0) != c.warns {
					t.Error(diff, log.String())
				}
			})
		})
	}
}

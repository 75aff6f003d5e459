package addresspool

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestReadPlace(t *testing.T) {
	for name, tc := range map[string]struct{ text, want string }{
		"good":                 {`{"own": "192.0.2.9", "addresses": ["192.0.2.1", "192.0.2.2"], "id": 52, "priority": 101}`, ""},
		"without addresses":    {`{"own": "192.0.2.9", "id": 52, "priority": 101}`, "there are no addresses"},
		"without its own":      {`{"addresses": ["192.0.2.1"], "id": 52, "priority": 101}`, "own address"},
		"with a wrong number":  {`{"own": "192.0.2.9", "addresses": ["192.0.2.1"], "id": 520, "priority": 101}`, "cannot unmarshal number 520"},
		"with too high a rank": {`{"own": "192.0.2.9", "addresses": ["192.0.2.1"], "id": 52, "priority": 201}`, "the priority is 201"},
	} {
		t.Run(name, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "services.json")
			if err := os.WriteFile(path, []byte(tc.text), 0o600); err != nil {
				t.Fatal(err)
			}
			_, err := ReadPlace(path)
			if (err == nil) != (tc.want == "") || err != nil && !strings.Contains(err.Error(), tc.want) {
				t.Errorf("got %v, want %q", err, tc.want)
			}
		})
	}
	if _, err := ReadPlace(filepath.Join(t.TempDir(), "missing")); err == nil {
		t.Error("a file that is not there is read")
	}
}

// TestGuardIsKept: the guard is there again soon after somebody has removed it, and a kernel that does not take it is
// told of once.
func TestGuardIsKept(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 10*guardEvery+time.Second)
		defer cancel()
		var log strings.Builder
		loads := 0
		keepGuard(ctx, slog.New(slog.NewTextHandler(&log, nil)), func(context.Context) error {
			if loads++; loads > 3 && loads < 6 {
				return errors.New("no memory")
			}
			return nil
		})
		if loads != 10 || strings.Count(log.String(), "no memory") != 1 {
			t.Errorf("%d times, and it says: %s", loads, &log)
		}
	})
}

package agent

import (
	"context"
	"errors"
	"net/http"
	"strings"
	"time"

	"kuorum/internal/cluster"
)

// Servers are agents of which any may answer: one is asked after the other.
type Servers struct {
	Client *Client
	Nodes  []cluster.Node
	// But is a node that is passed over: the one that asks, or that it is
	// about.
	But string
	// Patience with each; 0 leaves it to the context.
	Patience time.Duration
	// Optional has a server count as having done it that does not know the path: one of an older version.
	Optional bool
	// Accept, unless it is nil, is called when an answer has been read. Its error counts as that server's failure.
	Accept func() error
}

// Call asks until one answers. What one refuses the others would refuse as
// well, and it is returned as it is; one that is silent, has no quorum, or fails for
// a reason of its own is passed over. When none is left it is the first such
// failure, or a *cluster.Problem with exit code 4 that says of each why; when ctx
// ends, its cause.
func (s Servers) Call(ctx context.Context, path string, in, out any) error {
	var silent []string
	var failed error
	for _, n := range s.Nodes {
		if n.Name == s.But {
			continue
		}
		err := s.one(ctx, n, path, in, out)
		if s.Optional && errors.Is(err, statusError(http.StatusNotFound)) {
			return nil
		}
		problem, told := errors.AsType[*cluster.Problem](err)
		if err == nil || told && (problem.ExitCode() == cluster.ExitRefused || problem.ExitCode() == cluster.ExitUsage) {
			return err
		}
		if told && problem.ExitCode() != cluster.ExitNoQuorum && failed == nil {
			failed = err
		}
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		silent = append(silent, n.Name+": "+Explain(err))
	}
	if failed != nil {
		return failed
	}
	return &cluster.Problem{
		What: "no server of the cluster can do that now", Why: strings.Join(silent, "\n"),
		Do: "kuorum status", Exit: cluster.ExitNoQuorum,
	}
}

func (s Servers) one(ctx context.Context, n cluster.Node, path string, in, out any) error {
	if s.Patience > 0 {
		limited, cancel := context.WithTimeout(ctx, s.Patience)
		defer cancel()
		ctx = limited
	}
	if err := s.Client.Call(ctx, n.Address, path, in, out); err != nil || s.Accept == nil {
		return err
	}
	return s.Accept()
}

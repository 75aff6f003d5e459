package agent

import (
	"context"
	"time"

	"kuorum/internal/cluster"
	"kuorum/internal/pause"
)

// Agents tell how it is at one moment. Between a leader's end and the next one's
// beginning no voter follows anybody, and on a busy machine one may not answer in
// time: neither means that the quorum is lost, or that the voter is.
const (
	settleFor   = 5 * time.Second // longer than an election
	missingFor  = 3 * time.Second // where there is a quorum: two late answers
	settleEvery = 250 * time.Millisecond
)

// Settled looks until what it sees is enough, or nobody is missing, and returns what it saw last: after five
// seconds without a quorum there is none, and who is still missing after three seconds with one is taken for gone.
// Who refuses something because of a voter that does not answer must have looked like that, and
// so must who takes one away because no quorum is left to lose. An error of look, or the end of ctx, ends
// it at once.
func Settled(ctx context.Context, look func(context.Context) ([]cluster.Voter, error), enough func([]cluster.Voter) bool) ([]cluster.Voter, error) {
	begun := time.Now()
	for held := begun; ; {
		voters, err := look(ctx)
		sum := cluster.SumOf(voters)
		over := time.Since(held) >= settleFor
		if sum.Holds() {
			held = time.Now()
			over = sum.Healthy == sum.Voters || enough(voters) || held.Sub(begun) >= missingFor
		}
		if err != nil || over {
			return voters, err
		}
		if !pause.For(ctx, settleEvery) {
			return voters, context.Cause(ctx)
		}
	}
}

package readiness

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"kuorum/internal/pause"
)

func TestQuestionsFollowUse(t *testing.T) {
	const ms = time.Millisecond
	for name, c := range map[string]struct {
		words  time.Duration // from one to the next
		inTurn time.Duration // from one question of the balancer's checks to the next
		answer time.Duration
		want   int // in 10 s
	}{
		"nobody speaks":               {words: time.Hour, inTurn: 2 * time.Second},
		"leaders renew their leases":  {words: 250 * ms, inTurn: 2 * time.Second},
		"some speak":                  {words: 101 * ms, inTurn: time.Hour, want: 9},
		"many do":                     {words: 5 * ms, inTurn: time.Hour, want: 50},
		"and no more for all of them": {words: ms / 10, inTurn: time.Hour, want: 50},
		"the server is slow":          {words: 5 * ms, inTurn: time.Hour, answer: 200 * ms, want: 5},
		"the checks ask all the time": {words: 5 * ms, inTurn: 33 * ms},
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
			defer cancel()
			p := NewPoll()
			var others sync.WaitGroup
			defer others.Wait()
			others.Go(func() { repeat(ctx, c.words, p.Word) })
			others.Go(func() { repeat(ctx, c.inTurn, p.Asked) })
			asked := 0
			p.Run(ctx, func() {
				if ctx.Err() == nil {
					asked++
				}
				pause.For(ctx, c.answer)
			})
			if asked != c.want {
				t.Errorf("%s: %d questions, want %d", name, asked, c.want)
			}
		})
	}
}

// TestQuestionInTurnTakesThePlace of one that was due, and had not been asked yet.
func TestQuestionInTurnTakesThePlace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		p := NewPoll()
		for range enough {
			p.Word()
		}
		p.Asked()
		p.Run(ctx, func() { t.Error("it was asked") })
	})
}

func repeat(ctx context.Context, every time.Duration, do func()) {
	for pause.For(ctx, every) {
		do()
	}
}

package cli

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"kuorum/internal/cluster"
	"kuorum/internal/keyring"
)

// again is the command that goes on with this rotation, up to that phase.
func (c *caRotation) again(until string) string {
	line := "kuorum certs rotate-ca"
	if keyring.Phase(until) != keyring.PhaseForget {
		line += " --until " + until
	}
	if c.tokens != keyring.TokenLife {
		line += fmt.Sprintf(" --old-tokens %v", c.tokens)
	}
	if c.podWait != podsLearn {
		line += fmt.Sprintf(" --pod-wait %v", c.podWait)
	}
	return line
}

// failure is that of a step, with what is left to do. Where old tokens may still have to be shortened, that takes another run in any case.
func (c *caRotation) failure(err error) error {
	if !c.ended || c.resumed && c.tokens < keyring.TokenLife {
		c.app.talk("to go on: %s\n", c.again(c.until))
		return err
	}
	ended := &cluster.Problem{
		What: "the authorities are replaced, and the last step was not seen to its end", Err: err,
		Do: "kuorum status --wait    (another rotate-ca would replace them once more)", GoesOn: true,
	}
	if cause, ok := errors.AsType[*cluster.Problem](err); ok {
		ended.Exit = cause.Exit
	}
	return ended
}

// tellRest says what a run that has come to its end leaves to do.
func (c *caRotation) tellRest() {
	again := c.again(string(keyring.PhaseForget))
	if keyring.Phase(c.until) != keyring.PhaseForget {
		c.app.talk("the old authorities are still trusted; to go on: %s\n", again)
		return
	}
	if c.tokens > 0 {
		c.app.talk("service accounts' tokens of the old key count until %s; those in Secrets must be made anew\n", time.Now().Add(c.tokens).Format(time.DateTime))
	}
	if c.resumed {
		c.app.talk("the new authorities were made before this run: a server that was lost or broken into since has their keys. In that case, once more: %s\n", again)
	}
	if len(c.stragglers) > 0 {
		c.app.talk("no authority was replaced in this run: it has ended an earlier one, of which only %s knew. For new ones, once more: %s\n"+
			"if that says the same, the node feigns it to keep them away: kuorum node remove %s\n", strings.Join(c.stragglers, ", "), again, c.stragglers[0])
	}
}

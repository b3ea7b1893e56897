package agent

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// maxFreeze is how long file systems stay frozen if the host does not thaw them.
const maxFreeze = 10 * time.Second

// Freezer freezes the file systems of a guest.
type Freezer interface {
	// Sync writes cached data, so that Freeze takes less time.
	Sync()
	// Freeze returns when all file systems are frozen. Each is thawed when ctx ends, also after an error.
	Freeze(ctx context.Context) error
}

// WhileFrozen calls do while the guest's file systems are frozen. The result is nil only if they were frozen
// for the whole call.
func (c *Client) WhileFrozen(ctx context.Context, do func() error) error {
	s, err := c.openStream(ctx, request{Op: opFreeze})
	if err != nil {
		return err
	}

	wasFrozen := false
	onFrozen := func() error {
		wasFrozen = true
		doErr := do()
		thawErr := s.send(kindEOF, nil) // also after a failure
		if doErr != nil {
			return doErr
		}
		return thawErr
	}
	if _, err := awaitResult(s, Output{Started: onFrozen}); err != nil {
		return err
	}

	if !wasFrozen {
		return errors.New("the agent has not frozen the file systems")
	}
	return nil
}

// freeze keeps the file systems frozen until the host ends its input, the host leaves, or maxFreeze has passed.
func (s *Server) freeze(st *stream) error {
	s.Freezer.Sync()

	ctx, thaw := context.WithTimeout(st.ctx, maxFreeze)
	defer thaw()
	if err := s.Freezer.Freeze(ctx); err != nil {
		return err
	}
	if err := st.send(kindStarted, nil); err != nil {
		return err
	}

	// The host's next frame ends the freeze. If ctx has ended before, the host may have captured thawed disks.
	_, err := st.receive()
	if err != nil || ctx.Err() != nil {
		return fmt.Errorf("the agent has thawed the file systems after %s, before the disks were captured", maxFreeze)
	}
	return nil
}

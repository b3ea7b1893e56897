package memrestic

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/blixard/blixard/rpc/backup/restic"
	"github.com/blixard/blixard/vmm/durable/vfs"
)

// Stage is how far a command has come.
type Stage string

const (
	// Starting precedes the lock of a command, and each effect.
	Starting Stage = "starting"
	// Working has the lock, and may follow a part of the effect.
	Working Stage = "working"
	// Ending follows the whole effect, and precedes the result.
	Ending Stage = "ending"
)

// ErrKilled ends a command so that its lock stays behind.
var ErrKilled = errors.New("the process was killed")

// Client implements repository.Restic for one process. It is not safe for concurrent use.
type Client struct {
	Target *Target
	// Host names the machine, which has Files and the clock Now.
	Host  string
	Files vfs.FS
	Now   func() time.Time

	// Pause, if set, is called at each stage of each command, with restic's name for it. An error ends the command there.
	Pause func(command string, stage Stage) error
	// OnStored, if set, gets each new snapshot at the moment of its creation.
	OnStored func(*Snapshot)
	// SeesThroughFaults lets the client read the target as it will be after [Target.Repair].
	SeesThroughFaults bool
}

func (c *Client) pause(ctx context.Context, command string, stage Stage) error {
	if c.Pause != nil {
		if err := c.Pause(command, stage); err != nil {
			return err
		}
	}
	return context.Cause(ctx)
}

// run runs a command without a lock.
func (c *Client) run(ctx context.Context, command string, effect func() error) error {
	if err := c.pause(ctx, command, Starting); err != nil {
		return err
	}
	failure := effect()
	return cmp.Or(c.pause(ctx, command, Ending), failure)
}

// runLocked runs a command that changes the repository.
func (c *Client) runLocked(ctx context.Context, command string, effect func() error) error {
	return c.run(ctx, command, func() error {
		held, err := c.Target.lock(c.Host, command != "backup")
		if err != nil {
			return err
		}

		err = c.pause(ctx, command, Working)
		if err == nil {
			err = effect()
		}

		if errors.Is(err, ErrKilled) {
			held.isOrphaned = true
			held.orphanedAt = c.Target.Elapsed
		} else {
			c.Target.unlock(held)
		}
		return err
	})
}

// Init does nothing, because a Target has its repository from the start.
func (*Client) Init(context.Context) error { return nil }

// ID returns the same id for each repository.
func (*Client) ID(context.Context) (string, error) { return "memory", nil }

// Size returns the bytes of the files of all snapshots, without duplicates.
func (c *Client) Size(ctx context.Context) (size uint64, _ error) {
	err := c.run(ctx, "stats", func() error {
		for content := range c.Target.usedData() { // any order: a sum
			size += uint64(len(content))
		}
		return nil
	})
	return size, err
}

// Check returns restic.ErrDamaged if a snapshot is unreadable, or lacks data.
func (c *Client) Check(ctx context.Context) error { return c.run(ctx, "check", c.Target.check) }

// CheckData is Check, because no bits of a Target change.
func (c *Client) CheckData(ctx context.Context, _, _ int64) error { return c.Check(ctx) }

// Forget removes one snapshot after the other, and ignores those that are missing.
func (c *Client) Forget(ctx context.Context, snapshots []string) error {
	if len(snapshots) == 0 {
		return nil
	}

	// restic removes several files at a time.
	snapshots = slices.Clone(snapshots)
	c.Target.random.Shuffle(len(snapshots), func(i, j int) {
		first := snapshots[i]
		snapshots[i] = snapshots[j]
		snapshots[j] = first
	})

	return c.runLocked(ctx, "forget", func() error {
		if c.Target.RefusesDeletions {
			return errAppendOnly
		}
		for i, id := range snapshots {
			if i > 0 && i == len(snapshots)/2 {
				if err := c.pause(ctx, "forget", Working); err != nil {
					return err
				}
			}
			if snapshot, err := c.load(id); err == nil {
				c.Target.Remove(snapshot.ID)
			}
		}
		return nil
	})
}

var errAppendOnly = &restic.Error{Cause: restic.ErrAppendOnly, Detail: "blob not removed"}

// Prune frees the data that no snapshot has.
func (c *Client) Prune(ctx context.Context) error {
	return c.runLocked(ctx, "prune", func() error {
		if c.Target.RefusesDeletions {
			return errAppendOnly
		}
		if err := c.Target.check(); err != nil {
			return err
		}
		c.Target.prune()
		return nil
	})
}

// PruneAll is Prune, which leaves no unused data either.
func (c *Client) PruneAll(ctx context.Context) error { return c.Prune(ctx) }

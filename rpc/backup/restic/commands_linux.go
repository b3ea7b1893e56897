package restic

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"time"
)

// Commands that only read have --no-lock, so they write nothing to the repository. Ids may come from the repository,
// so they follow "--".

// Init creates the repository. restic refuses to replace an existing one.
func (c *Client) Init(ctx context.Context) error {
	return c.run(ctx, command{args: []string{"init"}})
}

// ID returns the id that restic has given the repository.
func (c *Client) ID(ctx context.Context) (string, error) {
	out, err := c.output(ctx, command{args: []string{"cat", "--no-lock", "--json", "config"}})
	if err != nil {
		return "", err
	}

	var config struct{ ID string }
	err = decode(out, &config)
	return config.ID, err
}

// Snapshot is restic's record of one run of Backup.
type Snapshot struct {
	// ID has 64 hexadecimal digits.
	ID   string
	Time time.Time
	Tags []string
}

// Snapshots returns the snapshots whose ids begin with the prefixes, or all, in no order.
func (c *Client) Snapshots(ctx context.Context, prefixes ...string) ([]Snapshot, error) {
	// restic 0.14 ends the list at a damaged snapshot. With a part of the list, the pruning would remove needed data.
	args := append([]string{"snapshots", "--no-lock", "--json", "--"}, prefixes...)
	out, err := c.output(ctx, command{args: args, warning: "load snapshot"})
	if err != nil {
		return nil, err
	}

	var list []Snapshot
	err = decode(out, &list)
	return list, err
}

// FullID returns the whole id for [Stored.ShortID].
func (c *Client) FullID(ctx context.Context, shortID string) (string, error) {
	const idDigits = 64
	if len(shortID) == idDigits {
		return shortID, nil
	}

	list, err := c.Snapshots(ctx, shortID)
	if err != nil {
		return "", err
	}
	if len(list) != 1 {
		return "", Damagedf("the new snapshot %s is missing", shortID)
	}
	return list[0].ID, nil
}

// Paths streams the absolute paths of a snapshot's files and directories, one on each line, sorted by name.
func (c *Client) Paths(ctx context.Context, snapshot string) io.ReadCloser {
	return c.start(ctx, command{args: []string{"ls", "--no-lock", "--", snapshot}})
}

// Dump streams a file of a snapshot, or a directory as a tar archive that is sorted by name. If restic fails, Read
// returns the error instead of io.EOF.
func (c *Client) Dump(ctx context.Context, snapshot, path string) io.ReadCloser {
	return c.start(ctx, dump(snapshot, path))
}

// ReadFile returns a file of a snapshot, of less than 1 GiB.
func (c *Client) ReadFile(ctx context.Context, snapshot, path string) ([]byte, error) {
	return c.output(ctx, dump(snapshot, path))
}

func dump(snapshot, path string) command {
	return command{args: []string{"dump", "--no-lock", "--", snapshot, path}}
}

// Check returns ErrDamaged unless the target has each file that a snapshot needs, with the right size. It does not read
// the data. The result is valid only if no other process changes the repository meanwhile.
func (c *Client) Check(ctx context.Context) error {
	return c.run(ctx, command{args: []string{"check", "--no-lock"}})
}

// Stored describes a new snapshot.
type Stored struct {
	// ShortID begins the id. restic 0.14 prints only 8 digits, which a later snapshot may share.
	ShortID string `json:"snapshot_id"`
	// NewFiles counts the files whose path the parent does not have.
	NewFiles int `json:"files_new"`
	// SkippedFiles counts the files that have the content from the parent.
	SkippedFiles int `json:"files_unmodified"`
	// AddedBytes is the size of the data and the directories that were new to the repository, before compression.
	AddedBytes uint64 `json:"data_added"`
}

// StoreDir stores the content of a directory as a snapshot. restic does not read a file that has the same path, size and
// time of modification in the parent, which may be "". Tags have no commas.
func (c *Client) StoreDir(ctx context.Context, dir, parent string, tags ...string) (Stored, error) {
	args := []string{"--force", "."}
	if parent != "" {
		args = []string{"--parent=" + parent, "--ignore-inode", "--ignore-ctime", "."}
	}
	return c.backup(ctx, command{args: args, dir: dir}, tags)
}

// StoreFile stores a file as a snapshot, from its current offset on. It takes no io.Reader, because restic would store a
// pipe whose writer has crashed as a complete file.
func (c *Client) StoreFile(ctx context.Context, file *os.File, name string, tags ...string) (Stored, error) {
	return c.backup(ctx, command{args: []string{"--force", "--stdin", "--stdin-filename=" + name}, stdin: file}, tags)
}

func (c *Client) backup(ctx context.Context, cmd command, tags []string) (Stored, error) {
	args := []string{"backup", "--json", "--host=blixard"}
	for _, tag := range tags {
		args = append(args, "--tag="+tag)
	}
	cmd.args = append(args, cmd.args...)

	out, err := c.outputWithLock(ctx, cmd)
	if err != nil {
		return Stored{}, err
	}
	for line := range bytes.Lines(out) {
		var stored Stored
		if json.Unmarshal(line, &stored) == nil && stored.ShortID != "" {
			return stored, nil
		}
	}
	return Stored{}, &Error{Cause: ErrFailed, Detail: "'restic backup' has reported no snapshot"}
}

// Forget removes snapshots. Their data stay until Prune.
func (c *Client) Forget(ctx context.Context, snapshots []string) error {
	const idsPerCommand = 1000
	for ids := range slices.Chunk(snapshots, idsPerCommand) {
		args := append([]string{"forget", "--"}, ids...)
		if _, err := c.outputWithLock(ctx, command{args: args, warning: "unable to remove"}); err != nil {
			return err
		}
	}
	return nil
}

// Prune frees the space of the data that no snapshot has.
func (c *Client) Prune(ctx context.Context) error {
	_, err := c.outputWithLock(ctx, command{args: []string{"prune"}})
	return err
}

// outputWithLock runs a command that locks the repository. A killed process leaves its lock behind. Only
// 'restic unlock' decides whether a lock is stale, because the removal of a live one can lose data.
func (c *Client) outputWithLock(ctx context.Context, cmd command) ([]byte, error) {
	out, err := c.output(ctx, cmd)
	if !errors.Is(err, ErrLocked) {
		return out, err
	}

	if err := c.run(ctx, command{args: []string{"unlock"}}); err != nil {
		return nil, err
	}
	return c.output(ctx, cmd)
}

func decode(out []byte, value any) error {
	if err := json.Unmarshal(out, value); err != nil {
		return &Error{Cause: ErrFailed, Detail: fmt.Sprintf("its output is not the expected JSON: %v", err)}
	}
	return nil
}

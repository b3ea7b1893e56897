package restic

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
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

// Snapshots returns the snapshots whose ids begin with the prefixes, or all, in no order. With ErrDamaged, it also returns
// those that are readable.
func (c *Client) Snapshots(ctx context.Context, prefixes ...string) ([]Snapshot, error) {
	// restic only warns if it can't load some or all snapshots. With a part of the list, the pruning would remove needed data.
	args := append([]string{"snapshots", "--no-lock", "--json", "--"}, prefixes...)
	out, err := c.output(ctx, command{args: args, warning: "load snapshot"})
	if err != nil && !errors.Is(err, ErrDamaged) {
		return nil, err
	}

	var list []Snapshot
	if decodeErr := decode(out, &list); decodeErr != nil {
		return nil, cmp.Or(err, decodeErr)
	}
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
// restic 0.14 prints nothing and succeeds if it can't load the snapshot.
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

// CheckData is Check, and also reads one of several parts of the data, counted from 1. A file is always in the same part.
func (c *Client) CheckData(ctx context.Context, part, parts int64) error {
	return c.run(ctx, command{args: []string{"check", "--no-lock", fmt.Sprintf("--read-data-subset=%d/%d", part, parts)}})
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
//
// restic leaves out a file that it can't read, and still stores the snapshot. The result may then have both an id and an
// error. That error is lost if restic is slow to remove its lock, so the caller must compare the numbers of files.
func (c *Client) StoreDir(ctx context.Context, dir, parent string, tags ...string) (Stored, error) {
	args := []string{"--force", "."}
	if parent != "" {
		args = []string{"--parent=" + parent, "--ignore-inode", "--ignore-ctime", "."}
	}
	stored, err := c.backup(ctx, command{args: args, dir: dir}, tags)

	// restic reports a file whose data the parent has lost as unreadable, and version 0.14 drops the reason.
	failure, ok := errors.AsType[*Error](err)
	if ok && parent != "" && strings.Contains(failure.Detail, "source file could not be read") {
		return Stored{}, Damagedf("restic can't reuse the data of the snapshot %.8s", parent)
	}
	return stored, err
}

// StoreFile stores a whole file as a snapshot. restic reads an *os.File by itself.
func (c *Client) StoreFile(ctx context.Context, file io.ReadSeeker, name string, tags ...string) (stored Stored, err error) {
	err = c.withLock(ctx, func() (err error) {
		if _, err := file.Seek(0, io.SeekStart); err != nil {
			return err
		}
		stored, err = c.awaitSnapshot(ctx, fromStdin(file, name), tags)
		return err
	})
	return stored, err
}

func fromStdin(content io.Reader, name string) command {
	return command{args: []string{"--force", "--stdin", "--stdin-filename=" + name}, stdin: content}
}

// StoreStream stores what write writes as the only file of a snapshot. After an error or a crash of the writer, restic
// may still store a snapshot, which looks complete.
func (c *Client) StoreStream(ctx context.Context, write func(context.Context, io.Writer) error, name string, tags ...string) (Stored, error) {
	reader, writer, err := os.Pipe()
	if err != nil {
		return Stored{}, err
	}

	// Each side ends the other after a failure, and the first cause is the result.
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	written := make(chan struct{})
	go func() {
		defer close(written)
		defer writer.Close()
		if err := write(ctx, writer); err != nil {
			cancel(err)
		}
	}()

	stored, err := c.backup(ctx, fromStdin(reader, name), tags)
	if err != nil {
		cancel(err)
	}
	_ = reader.Close() // ends a write that restic has not read
	<-written
	return stored, context.Cause(ctx)
}

func (c *Client) backup(ctx context.Context, cmd command, tags []string) (stored Stored, err error) {
	err = c.withLock(ctx, func() (err error) {
		stored, err = c.awaitSnapshot(ctx, cmd, tags)
		return err
	})
	return stored, err
}

// awaitSnapshot runs 'restic backup', and returns its summary.
func (c *Client) awaitSnapshot(ctx context.Context, cmd command, tags []string) (Stored, error) {
	args := []string{"backup", "--json", "--host=blixard"}
	for _, tag := range tags {
		args = append(args, "--tag="+tag)
	}
	cmd.args = append(args, cmd.args...)

	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	stdout := c.start(ctx, cmd)
	defer stdout.Close()

	var stored Stored
	lines := bufio.NewScanner(stdout)
	for stored.ShortID == "" && lines.Scan() {
		_ = json.Unmarshal(lines.Bytes(), &stored) // only the summary counts
	}
	if stored.ShortID == "" {
		return Stored{}, cmp.Or[error](lines.Err(), &Error{Cause: ErrFailed, Detail: "'restic backup' has reported no snapshot"})
	}

	// The snapshot is stored, and only the lock remains. If the target refuses all deletions, restic tries for minutes.
	errLockStays := errors.New("the lock was not removed")
	timer := time.AfterFunc(3*time.Second, func() { stop(errLockStays) })
	defer timer.Stop()
	if _, err := io.Copy(io.Discard, stdout); err != nil && err != errLockStays {
		return stored, err
	}
	return stored, nil
}

// Forget removes snapshots. Their data stay until Prune.
func (c *Client) Forget(ctx context.Context, snapshots []string) error {
	const idsPerCommand = 1000
	for ids := range slices.Chunk(snapshots, idsPerCommand) {
		forget := command{args: append([]string{"forget", "--"}, ids...), warning: "unable to remove"}
		if err := c.withLock(ctx, func() error { return c.run(ctx, forget) }); err != nil {
			return err
		}
	}
	return nil
}

// Prune frees the space of the data that no snapshot has.
func (c *Client) Prune(ctx context.Context) error {
	return c.withLock(ctx, func() error { return c.run(ctx, command{args: []string{"prune"}}) })
}

func decode(out []byte, value any) error {
	if err := json.Unmarshal(out, value); err != nil {
		return &Error{Cause: ErrFailed, Detail: fmt.Sprintf("its output is not the expected JSON: %v", err)}
	}
	return nil
}

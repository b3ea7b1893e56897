package memrestic

import (
	"context"
	"errors"
	"io"
	"os"
	"path"
	"slices"
	"strings"

	"github.com/blixard/blixard/rpc/backup/restic"
)

// load returns the readable snapshot whose id begins with a prefix.
func (c *Client) load(prefix string) (*Snapshot, error) {
	snapshot := c.Target.Find(prefix)
	if snapshot == nil || (!c.SeesThroughFaults && (snapshot.IsMislaid || snapshot.IsUnreadable)) {
		return nil, restic.Damagedf("failed to load snapshot %.8s", prefix)
	}
	return snapshot, nil
}

func (c *Client) contentOf(f file) (string, error) {
	if !c.Target.data[f.content] && !c.SeesThroughFaults {
		return "", restic.Damagedf("the data of %s are not found in the repository", f.path)
	}
	return f.content, nil
}

// Snapshots returns the readable snapshots whose ids begin with the prefixes, or all. It also reports an unreadable one.
func (c *Client) Snapshots(ctx context.Context, prefixes ...string) ([]restic.Snapshot, error) {
	var list []restic.Snapshot
	var damage error
	err := c.run(ctx, "snapshots", func() error {
		for _, snapshot := range c.Target.Snapshots {
			isWanted := len(prefixes) == 0 || slices.ContainsFunc(prefixes, func(prefix string) bool { return strings.HasPrefix(snapshot.ID, prefix) })
			switch {
			case !isWanted:
			case c.SeesThroughFaults:
				list = append(list, snapshot.Snapshot)
			case snapshot.IsMislaid:
			case snapshot.IsUnreadable:
				damage = restic.Damagedf("could not load snapshot %.8s", snapshot.ID)
			case snapshot.ShownTags != nil:
				list = append(list, restic.Snapshot{ID: snapshot.ID, Time: snapshot.Time, Tags: snapshot.ShownTags})
			default:
				list = append(list, snapshot.Snapshot)
			}
		}
		return nil
	})
	if err != nil {
		return nil, err
	}

	// restic's order is that of the times, which a caller must not rely on.
	slices.SortFunc(list, func(a, b restic.Snapshot) int { return strings.Compare(a.ID, b.ID) })
	return list, damage
}

// FullID returns the whole id of a snapshot.
func (c *Client) FullID(ctx context.Context, shortID string) (id string, _ error) {
	err := c.withSnapshot(ctx, "snapshots", shortID, func(snapshot *Snapshot) error {
		id = snapshot.ID
		return nil
	})
	if err != nil {
		return "", err
	}
	return id, nil
}

func (c *Client) withSnapshot(ctx context.Context, command, id string, read func(*Snapshot) error) error {
	return c.run(ctx, command, func() error {
		snapshot, err := c.load(id)
		if err != nil {
			return err
		}
		return read(snapshot)
	})
}

// Paths returns the paths of a snapshot's files and directories. restic 0.14 only warns if it can't load the snapshot.
func (c *Client) Paths(ctx context.Context, id string) io.ReadCloser {
	var paths []string
	err := c.run(ctx, "ls", func() error {
		var files []file
		if snapshot, err := c.load(id); err == nil {
			files = snapshot.files
		}
		for _, f := range files {
			for name := f.path; name != "/"; name = path.Dir(name) {
				paths = append(paths, name+"\n")
			}
		}
		return nil
	})
	slices.Sort(paths)
	return newOutput(strings.Join(slices.Compact(paths), ""), err)
}

// Dump returns a file of a snapshot.
func (c *Client) Dump(ctx context.Context, id, name string) io.ReadCloser {
	var content string
	err := c.withSnapshot(ctx, "dump", id, func(snapshot *Snapshot) (err error) {
		i := slices.IndexFunc(snapshot.files, func(f file) bool { return f.path == name })
		if i < 0 {
			return restic.Damagedf("%s not found in snapshot", name)
		}
		content, err = c.contentOf(snapshot.files[i])
		return err
	})
	return newOutput(content, err)
}

// ReadFile is Dump for a small file.
func (c *Client) ReadFile(ctx context.Context, id, name string) ([]byte, error) {
	return io.ReadAll(c.Dump(ctx, id, name))
}

// output is what a command prints. A command that fails has printed only a part.
type output struct {
	io.Reader
	failure error
}

func newOutput(text string, failure error) io.ReadCloser {
	if failure != nil {
		text = text[:len(text)/2]
	}
	return io.NopCloser(output{strings.NewReader(text), failure})
}

func (o output) Read(data []byte) (int, error) {
	n, err := o.Reader.Read(data)
	if err == io.EOF && o.failure != nil {
		return n, o.failure
	}
	return n, err
}

// Restore writes the files that match a pattern, or whose directory does. After a failure, some are missing or short.
func (c *Client) Restore(ctx context.Context, id, dir string, patterns []string) error {
	return c.withSnapshot(ctx, "restore", id, func(snapshot *Snapshot) error {
		files := slices.DeleteFunc(slices.Clone(snapshot.files), func(f file) bool { return !matches(patterns, f.path) })
		for i, f := range files {
			content, err := c.contentOf(f)
			if err == nil && i == len(files)/2 {
				err = c.pause(ctx, "restore", Working)
			}
			if err != nil {
				content = content[:len(content)/2]
			}

			if err := errors.Join(err, c.writeFile(dir, f.path, content)); err != nil {
				return err
			}
		}
		return nil
	})
}

func matches(patterns []string, name string) bool {
	for ; name != "/"; name = path.Dir(name) {
		for _, pattern := range patterns {
			if isMatch, _ := path.Match(pattern, name); isMatch { // a malformed pattern matches nothing
				return true
			}
		}
	}
	return false
}

// writeFile writes the file with an absolute name in a snapshot into a directory, which need not exist.
func (c *Client) writeFile(dir, name, content string) error {
	for part := range strings.SplitSeq(strings.TrimSuffix(path.Dir(name), "/"), "/") {
		dir = path.Join(dir, part)
		if err := c.Files.Mkdir(dir, 0o700); err != nil {
			return err
		}
	}

	f, err := c.Files.Open(path.Join(dir, path.Base(name)), os.O_CREATE)
	if err != nil {
		return err
	}
	_, err = f.WriteAt([]byte(content), 0)
	return errors.Join(err, f.Close())
}

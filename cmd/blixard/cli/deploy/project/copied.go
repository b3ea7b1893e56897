package project

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"strings"
	"time"

	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/rollout"
	"github.com/blixard/blixard/rpc/deploy/specfile"
)

// In Compose, a service and its user see the same directory. A directory that is copied into a volume looks the same on
// the first day, so each plan explains the difference.

func liveKey(mount specfile.LocalMount) string { return "x-blixard: {live: [" + mount.Target + "]}" }

// noteSeparation adds the consequences of a copy to the plan, each with its remedies.
func (m mounter) noteSeparation(mount specfile.LocalMount, volume string) {
	shown := m.project.Relative(mount.Root())
	remedy := liveKey(mount) + " shares the directory"
	if mount.Shared == nil {
		remedy = "if nothing writes there, :ro copies them with each deploy, and " + remedy
	}
	m.notef("your edits of %s don't reach the service; %s", shown, remedy)
	m.notef("the service's writes don't reach %s or your own backups of it; see docs/guides/backups.md, or stop it and run 'blixard volume export %s DIR'",
		shown, volume)
}

// describeLocalEdit returns a clause about a file that has changed since a volume got its files, or "".
func (m mounter) describeLocalEdit(mount specfile.LocalMount, volume *blixardv1.Volume) (clause string) {
	copied, err := time.Parse(time.RFC3339, volume.Annotations[rollout.ImportAnnotation])
	if err != nil {
		copied = volume.CreateTime.AsTime()
	}

	// The general notes cover the files that are unreadable, or beyond this limit.
	filesLeft := 10_000
	_ = filepath.Walk(mount.Source, func(path string, info fs.FileInfo, err error) error {
		if err == nil && !info.IsDir() && info.ModTime().After(copied) {
			inGuest := cmp.Or(m.existing[m.service.Name].GetName(), m.service.Name) + ":" + mount.Target + strings.TrimPrefix(path, mount.Source)
			clause = fmt.Sprintf("; no deploy copies your later edit of %s, but 'blixard cp -a %s %s' does",
				m.project.Relative(path), quote(path), quote(inGuest))
		}
		filesLeft--
		if clause != "" || filesLeft == 0 {
			return filepath.SkipAll
		}
		return nil
	})
	return clause
}

// largeUploadBytes is the size from which a directory is worth an import, which needs no upload.
const largeUploadBytes = 1 << 30

// measure returns the size of the new volume for a directory.
func (m mounter) measure(mount specfile.LocalMount, volume string) (uint64, error) {
	usage, err := draft.MeasureDirectory(m.cli.Terminal, mount.Root())
	if errors.Is(err, fs.ErrPermission) {
		return 0, explain(specfile.Errors{{
			Position: mount.Position,
			Message:  err.Error(),
			Advice:   fmt.Sprintf("copy the files first, as root: 'blixard volume import %s %s'", volume, quote(mount.Root())),
		}})
	}
	if err != nil {
		return 0, fmt.Errorf("measure %s: %w", mount.Root(), err)
	}

	// The plan needs the digest of the upload, so it would show this too late.
	if usage.Bytes > largeUploadBytes {
		notice := fmt.Sprintf("Packing %s of %s in a temporary file. 'blixard volume import %s %[2]s' is faster, and %[4]s copies nothing.",
			output.Bytes(usage.Bytes), quote(mount.Root()), volume, liveKey(mount))
		fmt.Fprintln(m.cli.Err, output.OneLine(notice))
	}
	return usage.VolumeBytes(), nil
}

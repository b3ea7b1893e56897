package project

import (
	"errors"
	"fmt"
	"io/fs"

	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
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

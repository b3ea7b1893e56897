package project

import (
	"errors"
	"fmt"
	"io/fs"
	"slices"

	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/proto/advice"
	"github.com/blixard/blixard/rpc/deploy/specfile"
)

// In Compose, a service and its user see the same directory. A directory that is copied into a volume looks the same on
// the first day, so each plan explains the difference.

func liveKey(mount specfile.LocalMount) string { return "x-blixard: {live: [" + mount.Target + "]}" }

// separationNotes are the consequences of a copy, each with its remedies.
var separationNotes = []string{
	"Only the first deploy copies a directory. Edits after that don't reach its volume.",
	"The service's writes don't reach the directory, so your own backups of it go stale. 'blixard backup enable' backs up the volumes.",
	"If no service writes a directory, add :ro to its mount. Each deploy then sends your edits.",
	"To keep a real bind mount, add x-blixard: {live: [CONTAINER_PATH, ...]} to the service. It then runs only on this machine.",
}

// noteSeparation puts separationNotes at the end of the plan, so that they follow the last copied directory.
func (m mounter) noteSeparation() {
	others := slices.DeleteFunc(m.project.Notes, func(note string) bool { return slices.Contains(separationNotes, note) })
	m.project.Notes = append(others, separationNotes...)
}

// showPath returns a local path as a compose file has it, so that ./grafana can't be mistaken for the service grafana.
func (m mounter) showPath(path string) string {
	relative := m.project.Relative(path)
	if relative == "." || relative == path {
		return relative
	}
	return "./" + relative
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
			Advice:   fmt.Sprintf("copy the files first, as root: 'blixard volume import %s %s'", volume, advice.Word(mount.Root())),
		}})
	}
	if err != nil {
		return 0, fmt.Errorf("measure %s: %w", mount.Root(), err)
	}

	// The plan needs the digest of the upload, so it would show this too late.
	if usage.Bytes > largeUploadBytes {
		notice := fmt.Sprintf("Packing %s of %s in a temporary file. 'blixard volume import %s %[2]s' is faster, and %[4]s copies nothing.",
			output.Bytes(usage.Bytes), advice.Word(mount.Root()), volume, liveKey(mount))
		fmt.Fprintln(m.cli.Err, output.OneLine(notice))
	}
	return usage.VolumeBytes(), nil
}

package project

import (
	"fmt"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/proto/advice"
)

// Invariant: an advised command overwrites or removes only files that a guest has shown to be those of the baseline.
// Suppose that ./data was copied with shop.db, and the service has written orders since. The user then deletes the
// outdated local file. That is an edit, but its command would destroy the orders, so it is reported as a conflict.

// A finding is the result of comparing an edit with the files of a guest.
type finding struct {
	verdict verdict
	// commands send an edit that is sendable, unless they would be too many. For a conflict they only read.
	commands []advice.Command
}

type verdict int

const (
	uncompared verdict = iota
	arrived
	sendable
	conflict
)

// maxShown limits the files that a failure names, and the commands for one of them.
const maxShown = 5

// examine compares an unsent entry with the files of the guest that has a mount. present is the entry's local version.
func (d *copiedDirectory) examine(read guestReader, mount *serviceMount, name string, present fingerprint) (finding, error) {
	guestSide, err := d.readGuest(read, d.inGuest(mount, name), name)
	if err != nil {
		return finding{}, err
	}

	switch {
	case guestSide.equals(present, name, d.baseline.Depth):
		return finding{verdict: arrived}, nil
	case !guestSide.isBlocked && guestSide.equals(d.baseline.Files[name], name, d.baseline.Depth):
		return d.planSending(read, mount, name, guestSide)
	case !guestSide.exists:
		return finding{verdict: conflict}, nil
	}

	place := unusedPath(mount.service + "-" + strings.ReplaceAll(path.Join(filepath.Base(d.volume.root), name), "/", "-"))
	return finding{verdict: conflict, commands: []advice.Command{advice.Blixard("cp", mount.vm+":"+d.inGuest(mount, name), place)}}, nil
}

// unusedPath returns a path in the working directory that has no file.
func unusedPath(name string) string {
	candidate := "./" + name
	for i := 2; ; i++ {
		if _, err := os.Lstat(candidate); err != nil {
			return candidate
		}
		candidate = fmt.Sprint("./", name, ".", i)
	}
}

// planSending returns the commands that turn a guest's version of an entry, which is that of the baseline, into the
// local one. They leave the equal files of a directory alone, because the service may have those open.
func (d *copiedDirectory) planSending(read guestReader, mount *serviceMount, name string, guestSide guestVersion) (finding, error) {
	localFiles := d.local.below(name)
	if !d.baseline.folds(name) && !localFiles.has(name) { // the files of a directory in its place are other entries
		localFiles = nil
	}

	var commands []advice.Command
	removed := removals(name, localFiles, guestSide)
	for _, top := range removed {
		remove := advice.Blixard("exec", mount.vm, "--", "rm")
		if !guestSide.files.has(top) {
			remove = remove.With("-r")
		}
		commands = append(commands, remove.With(d.inGuest(mount, top)))
	}

	var copied []string
	for _, file := range slices.Sorted(maps.Keys(localFiles)) {
		if len(commands) > maxShown {
			break
		}
		if localFiles[file] == guestSide.files[file] || isWithinAny(file, copied) {
			continue
		}

		top := file
		if !guestSide.files.has(file) {
			var err error
			top, err = d.outermostMissing(read, mount, file, removed)
			if err != nil {
				return finding{}, err
			}
		}
		hasLostDirectory := !isWithin(top, name) && !d.baseline.Files.has(top) && len(d.baseline.Files.below(top)) > 0
		if hasLostDirectory {
			return finding{verdict: conflict}, nil
		}

		source := filepath.Join(d.volume.root, top)
		if top != file {
			source += "/."
		}
		copied = append(copied, top)
		commands = append(commands, advice.Blixard("cp", "-a", source, mount.vm+":"+d.inGuest(mount, top)))
	}

	switch {
	case len(commands) == 0: // the name of the entry is not that of its file: see fold
		return finding{}, nil
	case len(commands) > maxShown:
		return finding{verdict: sendable}, nil
	}
	return finding{verdict: sendable, commands: commands}, nil
}

// removals returns the files and directories of an entry that a guest must lose, up to one more than maxShown.
func removals(name string, localFiles contents, guestSide guestVersion) (removed []string) {
	for _, file := range slices.Sorted(maps.Keys(guestSide.files)) {
		// cp follows a link, and would overwrite a file that nobody has compared.
		isReplacedLink := guestSide.isLink[file] && localFiles[file] != guestSide.files[file]
		stays := localFiles.has(file) && !isReplacedLink
		if stays || isWithinAny(file, removed) {
			continue
		}

		top := file
		for top != name {
			parent := path.Dir(top)
			if isLocalDirectory := !localFiles.has(parent) && len(localFiles.below(parent)) > 0; isLocalDirectory {
				break
			}
			top = parent
		}
		removed = append(removed, top)
		if len(removed) > maxShown {
			break
		}
	}
	return removed
}

// outermostMissing returns a file that a guest lacks, or its outermost parent that the guest also lacks after some
// removals. cp creates no parents, and only the copy of a missing directory is sure to overwrite nothing.
func (d *copiedDirectory) outermostMissing(read guestReader, mount *serviceMount, file string, removed []string) (string, error) {
	top := file
	for parent := path.Dir(top); d.inGuest(mount, parent) != mount.Target; parent = path.Dir(top) {
		if !isWithinAny(parent, removed) {
			exists, err := read.exists(d.inGuest(mount, parent))
			if exists || err != nil {
				return top, err
			}
		}
		if parent == "." {
			break
		}
		top = parent
	}
	return top, nil
}

func isWithinAny(name string, dirs []string) bool {
	return slices.ContainsFunc(dirs, func(dir string) bool { return isWithin(name, dir) })
}

// Err returns the failure for the unsent edits, with the steps that send them or resolve their conflicts, or nil.
func (e *Edits) Err() *failure.Failure {
	var names, conflicts, services, steps, reads []string
	for _, d := range e.dirs {
		for _, name := range d.unsent {
			found := d.findings[name]
			names = append(names, d.shown(name))
			services = appendNew(services, d.mounts[0].service)
			if found.verdict == conflict {
				conflicts = append(conflicts, d.shown(name))
			}

			switch {
			case found.verdict == conflict && len(conflicts) <= maxShown:
				reads = appendNew(reads, lines(found.commands)...)
			case found.verdict != conflict && len(steps) < maxShown && len(names)-len(conflicts) <= maxMisses:
				steps = appendNew(steps, d.remedy(name)...)
			}
		}
	}
	if len(names) == 0 {
		return nil
	}

	why := "a writable directory is copied into its volume only once; only a running service shows that you have sent an edit"
	if len(conflicts) > 0 {
		why = "conflict: both you and the service have changed " + listFiles(conflicts) + "; a writable directory is copied into its volume only once"
		steps = append(steps, "for a conflict, compare both versions, and keep what you need of each")
		steps = append(steps, reads...)
	}
	steps = append(steps, "or deploy once with --ignore-edits, which leaves the service's files as they are")
	return &failure.Failure{
		Code: failure.ExitPartial,
		What: "your edits of " + listFiles(names) + " have not reached " + strings.Join(services, ", "),
		Why:  why,
		Next: strings.Join(steps, NextLine),
	}
}

// remedy returns the steps for an edit that is not known to be a conflict.
func (d *copiedDirectory) remedy(name string) []string {
	found := d.findings[name]
	mount := d.locate(name)
	isWritable := mount != nil && !mount.ReadOnly
	throughExport := fmt.Sprintf("stop the service, run %s, merge your edits into DIR, and run %s",
		advice.Blixard("volume", "export", d.volume.name, "DIR").Quoted(),
		advice.Blixard("volume", "import", d.volume.name, "DIR", "--replace").Quoted())

	switch {
	case !isWritable:
		return []string{throughExport}
	case found.verdict == uncompared:
		return []string{"repeat the command while " + mount.service + " runs, so that Blixard can compare its files", "or " + throughExport}
	case len(found.commands) == 0:
		return []string{output.OneLine(fmt.Sprintf("send the files that you have edited in %s with 'blixard cp'", d.shown(name)))}
	}
	return lines(found.commands)
}

func lines(commands []advice.Command) (texts []string) {
	for _, command := range commands {
		texts = append(texts, command.String())
	}
	return texts
}

// appendNew appends those texts that a list lacks.
func appendNew(list []string, texts ...string) []string {
	for _, text := range texts {
		if !slices.Contains(list, text) {
			list = append(list, text)
		}
	}
	return list
}

func listFiles(names []string) string {
	list := strings.Join(names[:min(len(names), maxShown)], ", ")
	if len(names) > maxShown {
		list += fmt.Sprintf(" and %d more", len(names)-maxShown)
	}
	return output.OneLine(list)
}

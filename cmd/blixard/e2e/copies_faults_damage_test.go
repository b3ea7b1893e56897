package e2e

import (
	"crypto/rand"
	"errors"
	"os"
	"path/filepath"
	"strings"

	"github.com/blixard/blixard/vmm/storage/blockserver"
)

// This file has those of copyFaults in which a disk or a link misbehaves.

// truncateAnyCopy empties the file of the volume or of the writable layer on a host.
func (d *database) truncateAnyCopy(n *Node) {
	files := orPanic(filepath.Glob(filepath.Join(n.DataDir, "host", "volumes", "*", blockserver.DiskFile)))
	n.must(os.Truncate(files[d.random.IntN(len(files))], 0))
}

func (d *database) truncateWriter() {
	d.Must("stop", "db")
	d.truncateAnyCopy(d.writer)
	d.Must("--no-wait", "vm", "start", "db")

	d.awaitRest()
	d.verifyVolume()
	d.deleteOrphanedDisks()
}

func (d *database) truncateMirror() {
	drops := d.countEvents("CopyDropped") + d.countEvents("CopyOutdated")
	d.truncateAnyCopy(d.mirror)
	d.poll("the loss of the copy", func() error {
		if d.countEvents("CopyDropped")+d.countEvents("CopyOutdated") == drops {
			return errors.New("there is no event")
		}
		return nil
	})

	d.awaitRest()
	d.verifyVolume()
}

// goBackInTime cuts the power of a host, and gives the host the volumes of an earlier run of the VM.
func (d *database) goBackInTime(n *Node) {
	d.Must("stop", "db")
	putBack := saveDirectory(d.t, filepath.Join(n.DataDir, "host", "volumes"))
	d.Must("--no-wait", "vm", "start", "db")
	d.addBallast()
	d.awaitRest()

	d.cutPower(n)
	putBack()
	d.powerOn(n)

	d.awaitRest()
	d.verifyVolume()
	d.deleteOrphanedDisks()
}

// canary is a file of one page in the volume.
type canary struct {
	text   string
	volume string // the path of the volume's file, relative to a data directory
	offset int64
}

const canaryPath = postgresData + "/canary"

func (c canary) fileOn(n *Node) string { return filepath.Join(n.DataDir, c.volume) }

// writeCanary makes the guest write a canary with a new text, and finds its page.
func (d *database) writeCanary() canary {
	d.t.Helper()
	text := "canary " + rand.Text()
	d.Must("exec", "db", "sh", "-ec", `printf %s "$0" >"$1"; sync "$1"`, text, canaryPath)

	for _, file := range orPanic(filepath.Glob(filepath.Join(d.writer.DataDir, "host", "volumes", "*", blockserver.DiskFile))) {
		if offsets := findPages(d.t, file, text); len(offsets) == 1 {
			return canary{text: text, volume: strings.TrimPrefix(file, d.writer.DataDir), offset: offsets[0]}
		}
	}
	d.t.Fatalf("no disk on %s has exactly one page with %q", d.writer.Name, text)
	return canary{}
}

// checkCanary reads the canary past the guest's page cache.
func (d *database) checkCanary(c canary) {
	d.t.Helper()
	if got := d.Must("exec", "db", "dd", "if="+canaryPath, "iflag=direct", "bs=4096", "status=none"); got != c.text {
		d.t.Errorf("the guest reads %q, want %q", got, c.text)
	}
}

// rot changes a byte of one copy, and repairs it from the other one.
func (d *database) rot(victim, healthy *Node) {
	c := d.writeCanary()
	overwrite(c.fileOn(victim), c.offset, "k")
	d.checkVerifyFindsDifference("pgdata")
	d.repairFrom("pgdata", healthy)

	d.awaitRest()
	d.checkCanary(c)
	d.verifyVolume()
	d.deleteOrphanedDisks()
}

// copyRole is the role that a host has during a fault.
type copyRole int

const (
	asMirror copyRole = iota
	asWriter
)

// onSecondDisk moves the copies of the mirror's host to another disk while a fault lasts.
func (d *database) onSecondDisk(mount func(*Node) *secondDisk, role copyRole, fault func(*Node, *secondDisk)) {
	n := d.mirror
	d.cutPower(n)
	disk := mount(n)
	d.addBallast()
	d.powerOn(n)
	d.awaitRest()
	if role == asWriter {
		d.moveLive(n)
		d.awaitRest()
	}

	fault(n, disk)

	d.cutPower(n)
	disk.remove()
	d.powerOn(n)
}

// healBadBlock makes a block unreadable. The guest's read heals the writer, and a comparison heals a mirror.
func (d *database) healBadBlock(n *Node, disk *secondDisk) {
	c := d.writeCanary()
	disk.breakPage(c.fileOn(n), c.offset)
	d.checkCanary(c)
	d.verifyVolume()

	if got, err := readText(c.fileOn(n), c.offset); got != c.text || err != nil {
		d.t.Fatalf("the copy on %s has %q (error: %v), want %q", n.Name, got, err, c.text)
	}
}

func (d *database) writeToSlowDisk(*Node, *secondDisk) {
	d.addBallast()
	d.awaitCommits()
}

func (d *database) writeOverSlowLink(n *Node) {
	undo := d.slowDownLink(n)
	d.addBallast()
	d.awaitCommits()
	undo()
}

// verifyVolume ends the test if the copies of the volume differ.
func (d *database) verifyVolume() {
	d.t.Helper()
	d.Must("volume", "verify", "pgdata")
}

// deleteOrphanedDisks lets each host have a copy again.
func (d *database) deleteOrphanedDisks() {
	d.t.Helper()
	for line := range strings.Lines(d.Must("disk", "list", "--orphaned")) {
		name, _, _ := strings.Cut(line, " ")
		if strings.Contains(name, "/") {
			d.Must("-y", "disk", "delete", name)
		}
	}
}

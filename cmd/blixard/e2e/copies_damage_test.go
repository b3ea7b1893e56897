package e2e

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/storage/blockserver"
)

// In these tests, one copy of a volume is damaged. The damage must reach neither the guest nor the other copy.

// The start that finds the damage must neither fail the command, nor use up the VM's only attempt.
func TestDamagedCopyTruncatedWriter(t *testing.T) {
	g := startCopiedGuest(t, "--restart=never")
	g.put("monday", diskPage, coldOffset)
	g.stopGuest()

	g.writer.must(os.Truncate(g.fileOn(g.writer), 0))
	g.Must("vm", "start", "db")

	g.checkGuestReads(coldOffset, "monday")
	g.awaitEqualCopies()
}

func TestDamagedCopyTruncatedMirror(t *testing.T) {
	g := startCopiedGuest(t)
	g.put("monday", diskPage, coldOffset)

	t.Log("while the VM is stopped")
	g.stopGuest()
	g.mirror.must(os.Truncate(g.fileOn(g.mirror), 0))
	g.startGuest()
	g.checkGuestReads(coldOffset, "monday")
	g.awaitEqualCopies()

	t.Log("while the guest writes")
	g.mirror.must(os.Truncate(g.fileOn(g.mirror), 0))
	g.awaitEqualCopies()

	t.Log("during a catch-up, which has only other pages to send")
	g.Must("cluster", "settings", "update", "--catch-up-rate", "1MiB")
	g.cutMirror()
	g.put("friday", 12*mebibyte, 20*mebibyte)
	g.powerOn(g.mirror)
	g.awaitStatus("the catch-up", func(s *blixardv1.VMStatus) bool {
		return slices.ContainsFunc(copiesOf(s), (*blixardv1.VolumeCopy).GetPartial)
	})
	g.mirror.must(os.Truncate(g.fileOn(g.mirror), 0))
	g.Must("cluster", "settings", "update", "--catch-up-rate", "100MiB")
	g.awaitEqualCopies()

	before := g.status()
	g.cutPower(g.writer)
	g.awaitNewStart(before)
	g.checkGuestReads(coldOffset, "monday")
}

// writeMondayAndFriday saves the directory of a copy between two runs of the guest, and leaves the VM stopped.
func (g *copiedGuest) writeMondayAndFriday(n *Node) (putBack func()) {
	g.put("monday", diskPage, coldOffset)
	g.stopGuest()
	putBack = saveDirectory(g.t, g.dirOn(n))

	g.startGuest()
	g.checkGuestReads(coldOffset, "monday")
	g.awaitTwoCopies()
	g.put("friday", diskPage, coldOffset)
	g.stopGuest()
	return putBack
}

func TestDamagedCopyOutdatedWriter(t *testing.T) {
	g := startCopiedGuest(t)
	putBack := g.writeMondayAndFriday(g.writer)

	putBack()
	g.startGuest()

	g.checkGuestReads(coldOffset, "friday")
	g.awaitEqualCopies()
}

// Both states of the directory are from one replication session, so the epochs in their labels are the same.
func TestDamagedCopyOutdatedWithinSession(t *testing.T) {
	t.Run("as the writer", func(t *testing.T) { testOutdatedWithinSession(startCopiedGuest(t, waitsForHost)) })
	t.Run("as a mirror after the failover", func(t *testing.T) { testOutdatedWithinSession(startCopiedGuest(t)) })
}

func testOutdatedWithinSession(g *copiedGuest) {
	g.put("monday", diskPage, coldOffset)
	putBack := saveDirectory(g.t, g.dirOn(g.writer))
	g.put("friday", diskPage, coldOffset)
	g.awaitOldWrites()

	before := g.status()
	g.cutPower(g.writer)
	putBack()
	g.powerOn(g.writer)

	g.awaitNewStart(before)
	g.checkGuestReads(coldOffset, "friday")
	g.awaitEqualCopies()
}

// The only in-sync copy is on a lost host, so the VM must wait for that host.
func TestDamagedCopyOutdatedMirror(t *testing.T) {
	g := startCopiedGuest(t)
	putBack := g.writeMondayAndFriday(g.mirror)
	g.awaitReportedLabel()

	g.cutPower(g.writer)
	putBack()
	g.startGuest()

	g.poll("the refusal of the older copy", func() error {
		if g.status().Phase == blixardv1.VMPhase_VM_PHASE_RUNNING {
			g.checkGuestReads(coldOffset, "friday")
		}
		if events := g.Must("events"); !strings.Contains(events, "has gone back in time") {
			return errors.New(events)
		}
		// The host may find the fault before or after its copy is promoted. The way on is the same.
		if explanation := g.Must("vm", "explain", "db"); !strings.Contains(explanation, "volume recover data --from "+g.mirror.Name) {
			return errors.New(explanation)
		}
		return nil
	})

	g.powerOn(g.writer)
	g.checkGuestReads(coldOffset, "friday")
	g.awaitEqualCopies()
}

// awaitReportedLabel waits until the servers know how far the stopped writer has come.
func (g *copiedGuest) awaitReportedLabel() {
	g.t.Helper()
	client := g.third.Local()
	g.poll("the report of the writer's label", func() error {
		state, err := stateOf(testContext(g.t), client)
		if err != nil {
			return err
		}
		known := state.Volume("data").GetReplication().GetConfirmed()
		stored := orPanic(blockserver.ReadLabel(vfs.OS, g.dirOn(g.writer))).GetConfirmed()
		if !proto.Equal(known, stored) {
			return fmt.Errorf("the servers have %v, and the label has %v", known, stored)
		}
		return nil
	})
}

func TestDamagedCopyRottenByte(t *testing.T) {
	g := startCopiedGuest(t, waitsForHost)
	g.put("good data", diskPage, coldOffset)
	g.awaitOldWrites()

	t.Log("a power cut does not spread the writer's byte")
	rotten := g.writer
	healthy := g.mirror
	before := g.status()
	overwrite(g.fileOn(rotten), coldOffset, "f")
	g.cutPower(rotten)
	g.powerOn(rotten)
	g.awaitNewStart(before)
	g.awaitTicks(1)
	g.awaitTwoCopies()
	g.checkFileHas(healthy, coldOffset, "good data")

	t.Log("a repair from the mirror")
	g.checkVerifyFindsDifference("data")
	g.checkFileHas(healthy, coldOffset, "good data")
	g.repairFrom("data", healthy)
	g.checkGuestReads(coldOffset, "good data")
	g.awaitEqualCopies()
	g.checkOrphaned(rotten, "food data")

	t.Log("a repair from the writer, which the guest does not notice")
	before = g.status()
	overwrite(g.fileOn(g.mirror), coldOffset, "m")
	g.checkVerifyFindsDifference("data")
	g.repairFrom("data", g.writer)
	g.checkFileHas(g.mirror, coldOffset, "good data")
	g.checkOrphaned(g.mirror, "mood data")
	g.checkSameStart(before)
	g.Must("volume", "verify", "data")

	t.Log("a drain keeps the only good version, although no user has asked for a comparison")
	drained := g.mirror
	overwrite(g.fileOn(g.writer), coldOffset, "w")
	g.Must("--timeout", "4m", "node", "drain", "--yes", drained.Name)
	g.awaitStatus("the new copy", func(s *blixardv1.VMStatus) bool {
		return hasTwoCopies(s) && s.CopyNodes[0] != drained.Name
	})
	g.checkOrphaned(drained, "good data")
}

// checkVerifyFindsDifference checks the result of 'volume verify', and its event.
func (d *database) checkVerifyFindsDifference(volume string) {
	d.t.Helper()
	events := d.countEvents("CopyDiffers")
	r := d.Run("--timeout", "4m", "volume", "verify", volume)
	if r.code == 0 || !strings.Contains(r.String(), "volume repair") {
		d.t.Fatalf("volume verify must fail, and name the command that repairs: %v", r)
	}
	if d.countEvents("CopyDiffers") == events {
		d.t.Error("the difference has caused no event")
	}
}

func (d *database) repairFrom(volume string, source *Node) {
	d.t.Helper()
	d.Must("-y", "--timeout", "4m", "volume", "repair", volume, "--from", source.Name)
}

// checkOrphaned waits until 'disk list --orphaned' shows a file on a host that contains a text.
func (g *copiedGuest) checkOrphaned(n *Node, text string) {
	g.t.Helper()
	g.poll(fmt.Sprintf("an orphaned disk with %q on %s", text, n.Name), func() error {
		list := g.Must("disk", "list", "--orphaned", "-o", "wide")
		for path := range strings.FieldsSeq(list) {
			if !strings.HasPrefix(path, n.DataDir+"/") {
				continue
			}
			if _, err := runTool("grep", "-rqF", text, path); err == nil {
				return nil
			}
		}
		return errors.New(list)
	})
}

func TestDamagedCopyUnreadableBlock(t *testing.T) {
	const (
		coldText = "a block that the guest wrote long ago"
		hotText  = "a block beside recent writes"
	)
	g := startCopyHosts(t)
	disks := g.useBtrfs()
	g.createGuest(32, waitsForHost)
	g.plant(coldOffset, coldText)
	g.plant(hotOffset, hotText)
	g.awaitOldWrites()

	t.Log("a power cut, after which the writer must compare one of its two bad blocks")
	damaged := g.writer
	before := g.status()
	g.cutPower(damaged)
	disks[damaged].mount()
	disks[damaged].breakPage(g.fileOn(damaged), coldOffset)
	disks[damaged].breakPage(g.fileOn(damaged), hotOffset)
	g.powerOn(damaged)
	g.awaitNewStart(before)
	before = g.status()
	g.awaitTicks(1)
	g.awaitStatus("two in-sync copies, or the end of the guest", func(s *blixardv1.VMStatus) bool {
		return hasTwoCopies(s) || s.StartCount != before.StartCount
	})
	g.checkSameStart(before)
	g.checkFileHas(damaged, hotOffset, hotText)
	g.AwaitOutput("CopyHealed", "events")

	t.Log("the guest reads the other bad block")
	if _, err := readText(g.fileOn(damaged), coldOffset); err == nil {
		t.Fatal("the block is readable before the guest has read it")
	}
	g.checkGuestReads(coldOffset, coldText)
	g.awaitEqualCopies()

	t.Log("a comparison finds a bad block of the mirror")
	disks[g.mirror].breakPage(g.fileOn(g.mirror), coldOffset)
	g.Must("volume", "verify", "data")
	g.checkFileHas(g.mirror, coldOffset, coldText)
	g.checkSameStart(before)
}

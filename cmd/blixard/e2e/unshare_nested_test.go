package e2e

import (
	"fmt"
	"os"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/failure"
)

// flakeWithNestedShares returns a flake whose VM db has the share microvms/feed, and its keys in another one.
func (c *microvmHosts) flakeWithNestedShares(keys string) string {
	const db = `nixosConfigurations.db = guest { microvm.shares = [
		{ tag = "keys"; proto = "9p"; source = "%[1]s/%[2]s"; mountPoint = "/etc/ssh"; }
		{ tag = "keep"; proto = "9p"; source = "%[1]s/feed"; mountPoint = "/keep"; } ]; };`
	return c.projectFlake(fmt.Sprintf(db, c.root+"/microvms", keys), "boots=no")
}

func TestTakeOverTurnsNestedSharesIntoOneDisk(t *testing.T) {
	skipUnlessCanImport(t)
	t.Parallel()
	c := startMicrovmHosts(t, 2)
	c.put("microvms/db/flake", "/etc/nixos")
	c.put("microvms/feed/keys/key", "secret")
	outer := c.root + "/microvms/feed"
	flake := c.flakeWithNestedShares("feed/keys")
	takeOver := []string{"deploy", "-y", flake, "--take-over", "n2:" + c.root + "/microvms", "--unshare", outer + "/keys"}

	c.Fails(failure.ExitConflict, []string{"inside of the share " + outer}, takeOver...)
	takeOver = append(takeOver, "--unshare", outer)
	c.Must(takeOver...)
	c.wantImported(t, "imported-feed.img", "/keys/key", "secret")
	c.Must(append(takeOver, "--dry-run", "--exit-code")...)

	// The guest would find an empty directory in place of its keys.
	c.Fails(failure.ExitConflict, []string{outer + "/keys"}, "deploy", "-y", c.flakeWithNestedShares("other-keys"))

	c.Must("deploy", "-y", flake, "--copies", "2")
	if vm, _ := c.VM("db"); vm.Spec.Copies != 2 || vm.ShareNodeId != 0 {
		t.Errorf("the VM has %d copies, and is tied to the node %d", vm.Spec.Copies, vm.ShareNodeId)
	}
}

func TestUnshareTurnsNestedSharesIntoOneDisk(t *testing.T) {
	skipUnlessCanImport(t)
	t.Parallel()
	c := startMicrovmHosts(t, 1)
	c.put("microvms/elsewhere/key", "secret")
	c.put("microvms/feed/mail", "old mail")
	keys := c.root + "/microvms/feed/keys"
	orPanic(0, os.Symlink("../elsewhere", keys))
	c.Must("deploy", "-y", c.flakeWithNestedShares("feed/keys"))

	// The disk would have only the link.
	c.Fails(failure.ExitError, []string{"is a link to", "runs with its shares as before"}, "vm", "unshare", "db")

	orPanic(0, os.Remove(keys))
	orPanic(0, os.Rename(c.root+"/microvms/elsewhere", keys))
	c.Must("vm", "accept-share", "db", keys)
	c.Must("vm", "unshare", "db")
	c.wantImported(t, "imported-feed.img", "/keys/key", "secret")
}

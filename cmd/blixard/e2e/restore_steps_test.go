package e2e

import (
	"os"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/cli/storage/backupfile"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/vmm/testtier"
)

// createCounter returns the command that creates a process VM which counts its starts in its directory.
func createCounter(name string) []string {
	return []string{"vm", "create", name, "--process", "--memory", "64", "--",
		"/bin/sh", "-c", `echo >>starts; echo "start $(wc -l <starts)"; exec sleep 1000000`}
}

// loseCluster creates three servers with the VM db on n2, and switches them off. n4 gets the file last.backup.
func (bed *testbed) loseCluster() (n4 *testbedMachine) {
	n1 := bed.startCluster(3)
	n1.createOn("n2", createCounter("db")...)
	n1.AwaitOutput("start 1", "logs", "--no-saved", "db")
	n1.Must("token", "create", "revoked-later")
	n1.Must("cluster", "save-state", "last.backup")
	for _, m := range bed.machines {
		m.PowerOff()
	}
	n1.CopyTo(bed.On("n4"), "last.backup")
	return bed.On("n4")
}

func TestStaleBackupNeedsNoQuorum(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	bed := newTestbed(t)
	n1 := bed.startCluster(3)
	n1.Must(createTicker("web")...)
	n1.MustType("blixard cluster save-state -y blixard.backup", "1 VM on 3 nodes")
	bed.On("n2").PowerOff()
	bed.On("n3").PowerOff()
	n1.AwaitNoQuorum("no quorum")
	n1.Fails(failure.ExitNoQuorum, nil, "--timeout", "3s", "cluster", "save-state", "none.backup")
	n1.MustType("blixard cluster save-state --stale last.backup", "1 VM on 3 nodes")
	for _, file := range []string{"blixard.backup", "last.backup"} {
		f := orPanic(os.Open(filepath.Join(n1.home, file)))
		orPanic(backupfile.VerifyCluster(f))
		f.Close()
	}
}

func TestRestoreDialogueContinuesAfterInterruption(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	bed := newTestbed(t)
	n4 := bed.loseCluster()
	dialogue := n4.openScreenOf(n4.Shell("blixard cluster restore last.backup"))
	dialogue.expect("", `Restore this configuration\?`)
	token := dialogue.expect("y\n", `revoked-later .* id (\d+)`)[1]
	dialogue.expect("revoke "+token+"\n", `is revoked`)
	address := dialogue.expect("reviewed\n", `cluster rejoin (\S+)\s`)[1]
	dialogue.expectExit("quit\n", failure.ExitError)
	n4.expectOutput(`^$`, "token", "list", "-o", "name")

	bed.On("n2").MustType("blixard cluster rejoin " + address)
	dialogue = n4.openScreenOf(n4.Shell("blixard cluster restore"))
	dialogue.expect("", `n1 \(\S+\s+n3 \(`)
	dialogue.expect("of\n", `(?s)not one of the answers`)
	dialogue.expect("\noff\n", `Type 'none'`)
	dialogue.expect("none\n", `db/directory +n2 +\d+[sm] `)
	dialogue.expect("all\n", `Continue with these\?`)
	dialogue.expect("y\n", `(?s)restore is complete.*remove --lost n1`)
	dialogue.expectExit("", 0)

	n4.AwaitOutput("start 2", "logs", "--no-saved", "db")
	n4.MustType("blixard node remove --lost n1")
}

func TestRestoreRunsAsSingleCommands(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	bed := newTestbed(t)
	n4 := bed.loseCluster()
	address := regexp.MustCompile(`cluster rejoin (\S+)`).FindStringSubmatch(n4.MustType("blixard cluster restore -y last.backup"))[1]
	n4.MustType("blixard cluster review-access -y", "revoked-later")
	bed.On("n2").MustType("blixard cluster rejoin " + address)
	n4.MustType("blixard cluster confirm-off -y --no-other-machines", "n1", "n3")
	n4.MustType("blixard cluster accept-disks", "db/directory")
	n4.AwaitOutput("accept-disks", "vm", "explain", "db")
	n4.AwaitOutput("accept-disks", "cluster", "status")

	n4.MustType("blixard cluster accept-disks --all -y", "restore is complete")
	n4.AwaitOutput("start 2", "logs", "--no-saved", "db")
}

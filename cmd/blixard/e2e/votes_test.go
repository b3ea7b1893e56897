package e2e

import (
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/vmm/testtier"
)

// AwaitVote waits until the column SERVER of a node has a value.
func (m *testbedMachine) AwaitVote(node, value string) {
	m.t.Helper()
	m.Eventually(time.Minute, node+" is shown as "+value, func() error {
		if r := m.Run("node", "list"); !regexp.MustCompile(`(?m)^` + node + ` +\S+ +` + value + ` `).MatchString(r.out) {
			time.Sleep(200 * time.Millisecond)
			return fmt.Errorf("%v", r)
		}
		return nil
	})
}

func TestPromotedHostVotesAndKeepsItsVMs(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	bed := newTestbed(t)
	n1 := bed.startCluster(4)
	n1.createOn("n4", "vm", "create", "web", "--process", "--", "/bin/sh", "-c", "echo started; exec sleep 1000")
	n1.AwaitVote("n4", "no")
	n1.Fails(failure.ExitConflict, []string{"n4 is not a server"}, "node", "demote", "n4")
	n1.MustType("blixard node promote n4", "keys and secrets", "voter", "quorum of 4 servers")
	n1.MustType("blixard node demote n1", "demoted", "quorum of 3 servers")
	if status := n1.AwaitOutput("There is a quorum", "cluster", "status"); strings.Contains(status, "n1 leads") {
		t.Errorf("a demoted server leads:\n%s", status)
	}

	// The former host is needed for the quorum now, also after a restart.
	n4 := bed.On("n4")
	n4.Must("node", "restart")
	bed.On("n2").PowerOff()
	n1.AwaitOutput("ServerAbsent", "events")
	n1.AwaitOutput("n2 ", "node", "list")
	n1.Must("node", "label", "n4", "promoted=yes")
	n4.MustShell(`test -s "$BLIXARD_DATA_DIR/secrets.key"`)
	if out := n1.Must("logs", "web"); strings.Count(out, "started") != 1 {
		t.Errorf("the VM did not keep running:\n%s", out)
	}
	n1.AwaitReady(3)
	n1.Fails(failure.ExitConflict, []string{"no quorum", "blixard node demote n2"}, "node", "demote", "n3")
	n1.Must("node", "demote", "n2")
	n1.AwaitVote("n1", "demoted")
	n1.Must("node", "promote", "n1")
	n1.AwaitVote("n1", "voter")
}

func TestInvitedMachineReplacesLostServer(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	bed := newTestbed(t)
	n1 := bed.startCluster(3)
	bed.On("n3").PowerOff()
	n1.AwaitReady(2)
	invite := regexp.MustCompile(`blx4\.\S+`).FindString(n1.MustType("blixard node invite", "A voter is lost", "without a vote"))
	bed.On("n4").MustType("blixard cluster join " + invite)
	n1.AwaitOutput("n4 has no vote, and replaces a voter that is removed or has been absent for 10m", "cluster", "status")
	n1.MustType("blixard node remove --lost n3")
	n1.AwaitVote("n4", "voter")
	bed.On("n2").PowerOff()
	n1.Must("node", "label", "n4", "replaces=n3")
}

func TestHostRejoinsAfterAllServersChanged(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	bed := newTestbed(t)
	n1 := bed.startCluster(2, "--role", "host")
	n2 := bed.On("n2")
	n3 := bed.On("n3")
	n1.createOn("n2", "vm", "create", "web", "--process", "--", "/bin/sleep", "1000")
	n2.PowerOff()
	n3.Must("cluster", "join", n1.invite("--role", "server"))
	n1.AwaitVote("n3", "voter")
	n1.Must("user", "update", "local/n3", "--role", "admin")
	n1.Must("node", "cordon", "n1")
	n3.Must("node", "remove", "-y", "n1")
	n1.PowerOff()
	n2.PowerOn()
	n2.Fails(failure.ExitConflict, []string{"--ca-fingerprint"}, "cluster", "rejoin", n3.address)
	fingerprint := strings.TrimSpace(n3.MustType("blixard cluster ca fingerprint"))
	n2.MustType("blixard cluster rejoin " + n3.address + " --ca-fingerprint " + fingerprint)
	n3.AwaitReady(2)
	n3.Must("vm", "restart", "web")
}

func TestStandbyReplacesAbsentLeader(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	bed := newTestbed(t)
	n1 := bed.startCluster(3)
	n1.Must("cluster", "settings", "update", "--server-absence", "10s")
	n1.Must("user", "update", "local/n2", "--role", "admin")
	bed.On("n4").Must("cluster", "join", n1.invite("--role", "standby"))
	n5 := bed.On("n5")
	n5.env = append(n5.env, "BLIXARD_ROLES=host")
	n5.Must("cluster", "join", n1.invite())
	n1.AwaitReady(5)
	n1.Fails(failure.ExitConflict, []string{"--role host", "blixard node restart"}, "node", "promote", "n5")

	n1.PowerOff()
	n2 := bed.On("n2")
	n2.AwaitVote("n4", "voter")
	n1.PowerOn()
	n2.AwaitOutput("n1 has no vote, and replaces a voter", "node", "list")
	n2.AwaitVote("n5", "no")
	n2.AwaitOutput("has been absent for 10s", "events")

	n5.env[len(n5.env)-1] = "BLIXARD_ROLES=server,host"
	n5.Must("node", "restart")
	n2.Eventually(time.Minute, "n5 is promoted", func() error {
		if r := n2.Run("node", "promote", "n5"); r.code != 0 {
			return fmt.Errorf("%v", r)
		}
		return nil
	})
}

func TestHostPromotedAfterBackupRejoinsAsHost(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	bed := newTestbed(t)
	n1 := bed.startCluster(2, "--role", "host")
	n2 := bed.On("n2")
	n1.Must("cluster", "save-state", "state.backup")
	n1.Must("node", "promote", "n2")
	n1.Fails(failure.ExitConflict, []string{"still running", "n2 responds"}, "cluster", "restore", "-y", "state.backup")
	n2.PowerOff()
	n1.Must("cluster", "restore", "-y", "state.backup")
	n1.Must("cluster", "review-access", "-y")
	n2.Must("cluster", "rejoin", n1.address)
	n1.AwaitVote("n2", "no")
	n1.AwaitReady(2)
	n1.Must("node", "promote", "n2")
}

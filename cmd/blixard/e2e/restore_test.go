package e2e

import (
	"crypto/tls"
	"encoding/base64"
	"errors"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/cmd/blixard/daemon"
	"github.com/blixard/blixard/cmd/blixard/failure"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/rpc/mtls"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/vmdir"
	"github.com/blixard/blixard/vmm/testtier"
)

// atSocket returns the arguments for a command of a local user.
func (n *Node) atSocket(args ...string) []string {
	return append([]string{"--server", n.Socket()}, args...)
}

// restoreOn takes the steps of a restore that precede the rejoins.
func (c *Cluster) restoreOn(n *Node, file string) {
	c.t.Helper()
	c.Must(n.atSocket("cluster", "restore", "-y", file)...)
	c.Must(n.atSocket("cluster", "review-access", "-y")...)
}

// finishRestore takes the steps that follow the rejoins. Each volume gets the newest disk that was found.
func (c *Cluster) finishRestore() {
	c.t.Helper()
	c.Must("cluster", "confirm-off", "-y", "--no-other-machines")
	c.Must("cluster", "accept-disks", "--all")
}

// createDiarist returns the command for a VM that notes each start and each orderly stop on its disk, and prints
// these notes at its start. The stop takes a second.
func createDiarist(name string) []string {
	const script = `trap 'sleep 1; echo stop >>diary; exit' TERM; echo start >>diary; echo diary: $(cat diary).; while :; do sleep 0.1; done`
	return []string{"vm", "create", name, "--process", "--memory", "64", "--", "/bin/sh", "-c", script}
}

const afterOneShutdown = "diary: start stop start."

// startDiarist runs a new VM on a host, and returns its processes.
func (c *Cluster) startDiarist(host *Node, name string) []shim.Process {
	c.t.Helper()
	c.Must("node", "label", host.Name, name+"=yes")
	c.Must(slices.Insert(createDiarist(name), 3, "--require", name+"=yes")...)
	c.awaitDiary(name, "diary: start.")
	return host.processesOfVMs()
}

func (c *Cluster) awaitDiary(name, want string) {
	c.t.Helper()
	c.Eventually(time.Minute, name+" prints "+want, func() error {
		if r := c.Run("logs", "--no-saved", name); !strings.Contains(r.out, want) {
			return errors.New(r.String() + c.Run("vm", "explain", name).out)
		}
		return nil
	})
}

func (c *Cluster) joinPlainHost() *Node {
	c.t.Helper()
	host := c.Add("--role", "host").Start()
	host.Join(c.Node(1))
	c.AwaitReady()
	return host
}

func (c *Cluster) backUpState() (file string) {
	c.t.Helper()
	file = filepath.Join(c.dir, "backup")
	c.Must("cluster", "save-state", "-y", file)
	return file
}

func TestRestoreIsCold(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	server := c.Node(1)
	host := c.joinPlainHost()
	onServer := c.startDiarist(server, "here")
	onHost := c.startDiarist(host, "there")

	file := c.backUpState()
	c.Must(server.atSocket("cluster", "restore", "-y", file)...)
	checkEnded(t, onServer)

	// The token and the host wait for the review, and a refused rejoin ends no guest.
	rejoin := host.atSocket("cluster", "rejoin", server.Address)
	c.Fails(failure.ExitDenied, []string{"review-access"}, "vm", "list")
	c.Fails(failure.ExitDenied, []string{"review-access"}, rejoin...)
	if len(host.RunningVMs()) != 1 {
		t.Error("the guest has ended although its host could not rejoin")
	}
	c.Fails(failure.ExitUsage, []string{"token", host.Name, "needs a confirmation"}, server.atSocket("cluster", "review-access")...)
	c.Must(server.atSocket("cluster", "review-access", "-y")...)

	c.Fails(failure.ExitConflict, []string{"n2 responds", "cluster rejoin " + server.Address}, "cluster", "confirm-off", "-y")
	c.Must(rejoin...)
	checkEnded(t, onHost)

	// The host has its lease at once, and no repetition of the restore confirms anything.
	c.startDiarist(host, "new")
	c.Must(server.atSocket("cluster", "restore", "-y", file)...)
	c.expectOutput("cluster confirm-off", "cluster", "status")
	if status := c.Must("cluster", "status"); strings.Contains(status, "Rehearsal") {
		t.Errorf("the status makes a promise about VMs that wait:\n%s", status)
	}
	c.expectOutput("cluster confirm-off", "vm", "explain", "there")
	c.Fails(failure.ExitConflict, []string{"confirm-off"}, "cluster", "accept-disks", "--all")
	c.expectOutput(`^$`, "disk", "list", "--orphaned", "-o", "name")
	if value, _ := metricValue(server.scrapeMetrics(), "blixard_restore_unfinished"); value != 1 {
		t.Errorf("blixard_restore_unfinished is %v", value)
	}

	// All hosts have reported, so the disks need no choice.
	c.Fails(failure.ExitUsage, []string{"must be off", "needs a confirmation"}, "cluster", "confirm-off")
	c.Must("cluster", "confirm-off", "-y", "--no-other-machines")
	c.awaitDiary("here", afterOneShutdown)
	c.awaitDiary("there", afterOneShutdown)
	c.Fails(failure.ExitConflict, []string{"restored already"}, server.atSocket("cluster", "restore", "-y", file)...)
}

func TestBackupAndRestoreRefuseMistakes(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startCluster(t, 2)
	file := c.backUpState()
	c.Fails(failure.ExitConflict, []string{file + " exists", "overwrite the file with -y"}, "cluster", "save-state", file)
	c.Fails(failure.ExitUsage, []string{c.dir + " is a directory", filepath.Join(c.dir, "cluster.state")}, "cluster", "save-state", c.dir)
	c.Fails(failure.ExitError, []string{"cannot write ", "name a file in a directory"}, "cluster", "save-state", filepath.Join(c.dir, "no", "where"))

	whole := orPanic(os.ReadFile(file))
	cut := filepath.Join(c.dir, "cut")
	putFile(t, cut, string(whole[:len(whole)-1]))

	n1 := c.Node(1)
	c.Fails(failure.ExitUsage, []string{"not a complete backup"}, n1.atSocket("cluster", "restore", "-y", cut)...)
	c.Fails(failure.ExitUsage, []string{"needs a confirmation"}, n1.atSocket("cluster", "restore", file)...)
	c.Fails(failure.ExitUsage, []string{"no restore to continue"}, n1.atSocket("cluster", "restore")...)
	c.Fails(failure.ExitConflict, []string{"still running", "n2 responds"}, n1.atSocket("cluster", "restore", "-y", file)...)
	c.Fails(failure.ExitConflict, []string{"has a quorum"}, n1.atSocket("cluster", "restore", "-y", "--own-state")...)
	c.Fails(failure.ExitConflict, []string{"Unix socket"}, "cluster", "restore", "-y", file)
	c.Fails(failure.ExitNotFound, []string{"not restored"}, "cluster", "confirm-off", "-y")
}

// Two of three servers are lost, and one of them returns. The witness checks that no VM runs twice.
func TestSurvivingServerRestoresFromItsOwnState(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startCluster(t, 3)
	n1 := c.Node(1)
	n3 := c.Node(3)
	vms := []*logv1.VM{c.createOnNode(1, "there"), c.createOnNode(2, "lost"), c.createOnNode(3, "here")}
	n1.Lose()
	c.Node(2).Lose()
	c.AwaitNoQuorum("restore --own-state", n3.atSocket()...)
	c.restoreOn(n3, "--own-state")

	n1.Start().Await()
	c.Fails(failure.ExitConflict, []string{"n1 responds"}, n3.atSocket("cluster", "confirm-off", "-y")...)
	c.Must(n1.atSocket("cluster", "rejoin", n3.Address)...)

	// Not even the removal of the last old machine as off is the confirmation.
	c.Must("node", "remove", "-y", "--lost", "--off", "n2")
	c.expectOutput("cluster confirm-off", "vm", "explain", "lost")

	// An empty disk needs its name.
	c.finishRestore()
	c.expectOutput(`^lost/directory\n$`, "cluster", "accept-disks", "-o", "name")
	c.Fails(failure.ExitConflict, []string{"--empty lost/directory"}, "cluster", "accept-disks", "lost/directory")
	c.expectOutput("restore is complete", "cluster", "accept-disks", "--empty", "lost/directory")
	for _, vm := range vms {
		c.awaitBeat(vm.Uid, 2)
	}
}

// The host has the disk of a VM that had no host in the backup, and that of a VM which the backup lacks.
func TestLaterHostRejoinsWithInvitationAndDisks(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startCluster(t, 1)
	server := c.Node(1)
	c.Must("node", "cordon", server.Name)
	c.Must(append([]string{"--no-wait"}, createDiarist("known")...)...)
	file := c.backUpState()

	late := c.joinPlainHost()
	c.awaitDiary("known", "diary: start.")
	processes := c.startDiarist(late, "unknown")
	c.restoreOn(server, file)

	c.Fails(failure.ExitNotFound, []string{"blixard node invite"}, late.atSocket("cluster", "rejoin", server.Address)...)
	c.Must(late.atSocket("cluster", "join", c.withoutNode(late).invite())...)
	checkEnded(t, processes)

	// The label names the host by its old id, so the disk needs no choice.
	c.Must("cluster", "confirm-off", "-y", "--no-other-machines")
	c.awaitDiary("known", afterOneShutdown)
	c.expectOutput("unknown", "disk", "list", "--orphaned")
}

// The operator confirms a machine whose daemon is only stopped.
func TestOldMachineEndsItsVMsAtTheProof(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startCluster(t, 1)
	server := c.Node(1)
	host := c.joinPlainHost()
	processes := c.startDiarist(host, "db")
	checkForgedProofIsRejected(t, host)

	host.Kill()
	c.restoreOn(server, c.backUpState())
	c.env = append(c.env, "BLIXARD_TOKEN=", "BLIXARD_SERVER="+server.Socket())
	c.Must("cluster", "ca", "replace", "-y") // the host has only the old CA
	c.finishRestore()

	host.Start()
	c.Eventually(time.Minute, "the guest has ended", func() error {
		if slices.ContainsFunc(processes, vmdir.Alive) {
			return errors.New("a process still runs")
		}
		return nil
	})

	// The next daemon needs no proof.
	server.Kill()
	host.Kill()
	host.Start()
	c.Eventually(time.Minute, "the host shows how to rejoin", func() error {
		if r := c.Run(host.atSocket("cluster", "status")...); !strings.Contains(r.err, "cluster rejoin "+server.Address) {
			return errors.New(r.String())
		}
		return nil
	})

	server.Start().Await()
	fingerprint := strings.TrimSpace(c.Must("cluster", "ca", "fingerprint"))
	c.Must(host.atSocket("cluster", "rejoin", server.Address, "--ca-fingerprint", fingerprint)...)
	c.awaitDiary("db", afterOneShutdown)
}

func checkForgedProofIsRejected(t *testing.T, n *Node) {
	t.Helper()
	forger := orPanic(mtls.NewAuthority("", time.Now()))
	proof := orPanic(forger.ProveRestore(n.awaitStatus().Id, 2))
	if status := sendProof(t, n, proof); status != http.StatusForbidden {
		t.Errorf("a forged proof gets the status %d", status)
	}
}

// sendProof sends the proof of a restore to a node, without a key, and returns the HTTP status.
func sendProof(t *testing.T, n *Node, proof []byte) int {
	request := orPanic(http.NewRequestWithContext(t.Context(), http.MethodPost, "https://"+n.Address+gate.RestoredPath, nil))
	request.Header.Set("Blixard-Restore-Proof", base64.StdEncoding.EncodeToString(proof))

	stranger := &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, DisableKeepAlives: true}
	response := orPanic(stranger.RoundTrip(request))
	defer response.Body.Close()
	return response.StatusCode
}

// outliveShim kills the daemon and the only VM of a node. The test then stands for a child process of that VM, which
// has inherited its lock, until the file is closed.
func (n *Node) outliveShim() *os.File {
	n.t.Helper()
	dir := daemon.VMDirs(n.RunDir)[0]
	n.Lose()

	lock := orPanic(os.OpenFile(filepath.Join(dir, vmdir.LockFile), os.O_RDWR, 0))
	n.t.Cleanup(func() { lock.Close() })
	n.must(unix.FcntlFlock(lock.Fd(), unix.F_OFD_SETLKW, &unix.Flock_t{Type: unix.F_WRLCK}))
	n.Start().Await()
	return lock
}

func TestProcessWithoutShimPreventsRestoreAndRejoin(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startCluster(t, 1)
	server := c.Node(1)
	host := c.joinPlainHost()
	c.startDiarist(server, "here")
	c.startDiarist(host, "there")
	file := c.backUpState()
	refusal := []string{"may still run on this machine", "reboot"}

	child := server.outliveShim()
	c.Fails(failure.ExitConflict, refusal, server.atSocket("--timeout", "2m", "cluster", "restore", "-y", file)...)
	c.Must("vm", "list") // the old cluster continues
	child.Close()
	c.restoreOn(server, file)

	child = host.outliveShim()
	rejoin := host.atSocket("--timeout", "2m", "cluster", "rejoin", server.Address)
	c.Fails(failure.ExitConflict, refusal, rejoin...)
	c.Fails(failure.ExitConflict, []string{"n2 responds"}, server.atSocket("cluster", "confirm-off", "-y")...)
	child.Close()
	c.Must(rejoin...)
}

func TestNodeEvictedInReviewReturnsOnlyAsNewNode(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startCluster(t, 1)
	server := c.Node(1)
	host := c.joinPlainHost()
	processes := c.startDiarist(host, "db")

	c.env = append(c.env, "BLIXARD_TOKEN=", "BLIXARD_SERVER="+server.Socket())
	c.Must("cluster", "restore", "-y", c.backUpState())
	c.Must("node", "remove", "-y", "--evict", host.Name)
	c.Must("cluster", "review-access", "-y")

	fingerprint := strings.TrimSpace(c.Must("cluster", "ca", "fingerprint"))
	rejoin := host.atSocket("cluster", "rejoin", server.Address, "--ca-fingerprint", fingerprint)
	c.Fails(failure.ExitNotFound, []string{"blixard node invite"}, rejoin...)

	c.Must(host.atSocket("cluster", "join", c.Must("node", "invite", "--role", "host"))...)
	checkEnded(t, processes)
	c.Must("node", "label", host.Name, "db=yes")
	c.finishRestore()
	c.awaitDiary("db", afterOneShutdown)
}

func TestRestoreDialogueCorrectsAccessAndChoosesDisks(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startCluster(t, 1)
	server := c.Node(1)
	host := c.joinPlainHost()
	c.startDiarist(server, "kept")
	c.startDiarist(server, "named")
	c.startDiarist(server, "emptied")
	c.newLogin(t, "ann", "admin")
	c.Must("user", "update", "local/n1/7002", "--role", "admin")

	host.Lose()
	c.env = append(c.env, "BLIXARD_TOKEN=", "BLIXARD_SERVER="+server.Socket())
	c.Must("cluster", "restore", "-y", c.backUpState())

	dialogue := c.openScreen("cluster", "restore")
	dialogue.expect("", `Type 'reviewed'`)
	dialogue.expect("remove ann\n", `\[y/N\]`)
	dialogue.expect("y\n", `(?s)ann is removed.*Type 'reviewed'`)
	dialogue.expect("update local/n1/7002 viewer\n", `(?s)user +local/n1/7002 +viewer.*Type 'reviewed'`)
	dialogue.expect("evict n2\n", `Remove n2 as lost\?`)
	dialogue.expect("y\n", `Type 'reviewed'`)
	c.expectOutput(`^n1\n$`, "node", "list", "-o", "name")

	dialogue.expect("reviewed\n", `Type 'off'`)
	dialogue.expect("off\n", `Type 'none'`)
	dialogue.expect("maybe\n", `Type 'all'`)

	c.Fails(failure.ExitConflict, []string{"n2 has no complete disk"}, "cluster", "accept-disks", "--from", "n2", "named/directory")
	c.Must("cluster", "accept-disks", "--from", "n1", "named/directory")
	dialogue.expect("accept kept/directory\n", `Continue with these\?`)
	dialogue.expect("y\n", `Type 'all'`)
	dialogue.expect("empty emptied/directory\n", `Continue with these\?`)
	dialogue.expect("y\n", `restore is complete`)
	dialogue.expectExit("", 0)

	c.awaitDiary("kept", afterOneShutdown)
	c.awaitDiary("named", afterOneShutdown)
	c.expectOutput("emptied", "disk", "list", "--orphaned")
}

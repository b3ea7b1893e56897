package e2e

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/blixard/blixard/core/backup"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/backup/backuptest"
	"github.com/blixard/blixard/rpc/backup/sheet"
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/network/netnstest"
	"github.com/blixard/blixard/vmm/storage/hostfs"
	"github.com/blixard/blixard/vmm/testtier"
)

const (
	recoveryProject = "testdata/recovery/compose.yaml"
	// backupTimeout covers a failed attempt, the delay before the next one, and a whole round on a busy machine.
	backupTimeout = 20 * time.Minute
)

// PostgreSQL commits rows on three hosts, beside the VM of a flake. Machines lose their power during the backups to an S3
// server. Then only that server and the recovery sheet remain.
func TestDatabaseSurvivesTheLossOfAllMachines(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	target := backuptest.S3(t)
	sheetFile := filepath.Join(t.TempDir(), "recovery-sheet.txt")
	nix := newNixCluster(t)

	old := newSite(t, target, nix)
	old.startWithAdmins(tolerantLease(), "postgres:17")
	nix.attach(old.Cluster)
	stopClients := old.deployDatabase()

	old.say("the writer's host loses its power while it sends its disks")
	old.Must("backup", "enable", old.location, "--sheet", sheetFile, "--no-wait")
	old.awaitStagedPieces()
	old.cutPower(old.writer)
	old.awaitFailover()
	old.say(old.Run("backup", "status").out)
	old.powerOn(old.writer)
	old.awaitRest()
	old.awaitBackupsSince(time.Time{})

	old.say("deploying the flake")
	flake := nix.projectFlake(NixOSProject, append(bootingLines(t), "disk=4096", `append="$append `+NixOSKernelArgs+`"`)...)
	old.Must("network", "create", NixOSVM, NixOSNetwork)
	old.Must("deploy", "--yes", flake)
	old.AskLedger("put 7 kept", "ok")
	hostKey := old.Must("vm", "key", NixOSVM)

	old.say("the leader and the server that runs restic lose their power during an upload")
	saved := old.commits()
	requested := time.Now()
	for _, n := range old.cutPowerDuringUpload() {
		old.powerOn(n)
	}
	old.awaitRest()
	old.awaitBackupsSince(requested)
	old.checkCommits()

	old.say("all machines are deleted, with their Nix stores and the flake")
	old.deleteMachines()
	stopClients()
	orPanic(0, os.Rename(flake, flake+".away"))
	nix.client.wipeStore()
	for _, n := range old.nodes {
		nix.machine(n).wipeStore()
	}

	next := newSite(t, target, nix)
	next.restoreFrom(sheetFile)
	next.confirmed = saved
	next.say(fmt.Sprintf("all %d commits from before the last backup are there", next.checkCommits()))
	next.Must("exec", "-u", "postgres", "db", "pg_amcheck", "--install-missing", "--heapallindexed", "--parent-check", "postgres")
	next.expectOutput(`^paid$`, "exec", "db", "cat", "/run/secrets/licence")
	next.AskLedger("get 7", "kept")
	if got := next.Must("vm", "key", NixOSVM); got != hostKey {
		t.Errorf("the host key is %q, want %q", got, hostKey)
	}

	next.say("the projects have their shape, their copies and their backups again")
	orPanic(0, os.Rename(flake+".away", flake))
	nix.attach(next.Cluster)
	next.mustPrint([]string{"Nothing to change."}, "deploy", "--yes", flake)
	next.mustPrint([]string{"Nothing to change."}, "deploy", "--yes", "-f", recoveryProject)
	next.awaitStatus("two in-sync copies", (*blixardv1.VMStatus).GetSurvivesHostLoss)
	next.awaitBackupsSince(next.created)

	// The power cuts may have left locks.
	next.deleteMachines()
	target.Credentials.Password = orPanic(sheet.Parse(orPanic(os.ReadFile(sheetFile)))).Credentials.Password
	target.Restic(t, "check", "--read-data", "--no-lock")
}

// site is three machines with Nix, in a LAN of their own that has a proxy for an S3 server.
type site struct {
	*database
	created  time.Time
	location string // of the repository, for the machines
	// onUpload, if set, is called once before the proxy passes on a file with data from an IP address.
	onUpload atomic.Pointer[func(from string)]
}

func newSite(t *testing.T, target backuptest.Target, nix *nixCluster) *site {
	s := &site{database: newDatabaseHosts(t, len(threeHosts)), created: time.Now()}
	s.env = append(s.env, "AWS_ACCESS_KEY_ID="+target.Credentials.S3AccessKeyId, "AWS_SECRET_ACCESS_KEY="+target.Credentials.S3SecretAccessKey)

	for _, n := range s.nodes {
		nix.addNix(n)
	}

	s.location = forwardS3(t, target.Location, s.client, overlayClient, s.reportUpload)
	return s
}

// reportUpload calls onUpload once, if a request stores data.
func (s *site) reportUpload(r *http.Request) {
	if r.Method != http.MethodPut || !strings.Contains(r.URL.Path, "/data/") {
		return
	}
	if hook := s.onUpload.Swap(nil); hook != nil {
		from, _, _ := net.SplitHostPort(r.RemoteAddr)
		(*hook)(from)
	}
}

func (s *site) say(what string) {
	s.t.Helper()
	s.t.Log(time.Now().Format(time.TimeOnly), what)
}

// deployDatabase starts PostgreSQL, and a client on each host.
func (s *site) deployDatabase() (stopClients func()) {
	s.say("deploying PostgreSQL")
	if r := s.RunInput("paid", "secret", "create", "licence"); r.code != 0 {
		s.t.Fatal(r)
	}
	s.Must("deploy", "--yes", "-f", recoveryProject)
	s.query("create table if not exists records (id bigint primary key, body text unique)")

	ctx, cancel := context.WithCancel(s.t.Context())
	var clients sync.WaitGroup
	s.t.Cleanup(clients.Wait)
	for _, n := range s.nodes {
		clients.Go(func() { s.commitRows(ctx, n) })
	}
	s.awaitRest()
	return cancel
}

// awaitStagedPieces returns as soon as a server has the first piece of a disk.
func (s *site) awaitStagedPieces() {
	s.t.Helper()
	isStaged := false
	visit := func(path string, entry fs.DirEntry, err error) error {
		if err == nil && !entry.IsDir() && strings.Contains(path, "/volume-") && hostfs.Usage(vfs.OS, path) > 0 {
			isStaged = true
		}
		return nil
	}

	for deadline := time.Now().Add(backupTimeout); !isStaged; time.Sleep(20 * time.Millisecond) {
		if time.Now().After(deadline) {
			s.t.Fatalf("no server gets the disks: %v", s.Run("backup", "status"))
		}
		for _, n := range s.nodes {
			orPanic(0, filepath.WalkDir(filepath.Join(n.DataDir, "backup", "tmp"), visit))
		}
	}
}

// cutPowerDuringUpload requests backups, and holds their first upload until its sender and the leader are off.
func (s *site) cutPowerDuringUpload() (victims []*Node) {
	s.t.Helper()
	begun := make(chan string, 1)
	release := make(chan struct{})
	defer close(release)
	hold := func(from string) {
		begun <- from
		<-release
	}
	s.onUpload.Store(&hold)

	s.Must("backup", "create", "--no-wait")
	select {
	case sender := <-begun:
		s.say(s.Run("backup", "status").out)
		leader := s.Leader()
		victims = slices.DeleteFunc(slices.Clone(s.nodes), func(n *Node) bool {
			return n != leader && netnstest.Address(s.indexOf(n)) != sender
		})
		s.cutPower(victims...)
	case <-time.After(backupTimeout):
		s.t.Fatalf("no upload begins: %v", s.Run("backup", "status"))
	}
	return victims
}

// awaitBackupsSince waits until each VM has a backup that began after a time, and the cluster a later one. It requests none.
func (s *site) awaitBackupsSince(since time.Time) {
	s.t.Helper()
	client := s.third.Local()
	s.Eventually(backupTimeout, "all backups are done", func() error {
		time.Sleep(2 * time.Second)
		state, err := stateOf(testContext(s.t), client)
		if err != nil {
			return err
		}

		ofCluster := state.BackupStatus(backup.ClusterUID)
		state.VMs("", func(vm *logv1.VM) bool {
			status := state.BackupStatus(vm.Uid)
			isNew := status.GetSaved() != nil && status.Saved.StartTime.Seconds >= since.Unix()
			if !isNew || status.Saved.Revision > ofCluster.GetSaved().GetRevision() {
				err = fmt.Errorf("%s has {%v}, and the cluster {%v}", vm.Name, status, ofCluster)
			}
			return true
		})
		return err
	})
	s.say(s.Run("backup", "status").out)
}

// AskLedger repeats a request until the guest of the flake answers, and checks the answer.
func (s *site) AskLedger(request, want string) {
	s.t.Helper()
	dial := func(port string) (net.Conn, error) {
		return s.client.Dial("tcp", nil, net.JoinHostPort(netnstest.Address(1), port), RequestTimeout)
	}

	var answers []string
	s.poll(request, func() error {
		conn, err := ConnectToRecords(dial)
		if err != nil {
			return err
		}
		answers, err = conn.Exchange(request)
		return errors.Join(err, conn.Close())
	})
	if !slices.Equal(answers, []string{want}) {
		s.t.Errorf("the answer to %q is %q, want %q", request, answers, want)
	}
}

// restoreFrom restores the cluster on the first machine, which loses its power while it populates a volume. The others
// then join under the names of the old ones.
func (s *site) restoreFrom(sheetFile string) {
	s.t.Helper()
	s.third = s.Node(1)
	s.env = []string{"BLIXARD_TIMEOUT=" + bootTimeout.String(), "BLIXARD_SERVER=" + s.third.Socket()}
	for _, n := range s.nodes {
		n.Flags = append(n.Flags, "--disk", "102400")
		n.Start().Await()
	}
	s.t.Cleanup(s.explainFailure)

	s.say(s.Fails(0, nil, "cluster", "restore", "-y", sheetFile).String())
	s.AwaitOutput("being restored to", "cluster", "restore")
	s.cutPower(s.Node(1))
	s.powerOn(s.Node(1))

	for _, n := range s.nodes[1:] {
		n.Join(s.Node(1))
	}
	s.AwaitReady()
	s.awaitRestored()
	s.say("all volumes are populated")
}

package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/backup/backuptest"
	"github.com/blixard/blixard/vmm/testtier"
)

// A user deploys ./data:/data on one machine, whose daemon is root's.
func TestBackupHasTheSharesOfAProject(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	dir := newWorkDir(t)
	data := dir + "/data"
	c := upForImages(t, 1)
	image := startRegistry(t).Image("debian")
	c.Must("image", "pull", image)

	socket := c.Node(1).Socket()
	openDir(t, bin)
	orPanic(0, os.Chmod(c.Node(1).RunDir, 0o755))
	orPanic(0, os.Chmod(strings.TrimPrefix(socket, "unix://"), 0o666)) // as for a member of the group blixard
	run := func(code int, parts []string, args ...string) {
		t.Helper()
		cmd := c.Command(t.Context(), args...)
		cmd.Dir = dir
		cmd.Env = []string{"BLIXARD_SERVER=" + socket, "BLIXARD_TIMEOUT=" + bootTimeout.String(), "HOME=" + dir}
		cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: nobody, Gid: nobody}}
		r := runAndCapture(t, cmd, "")
		t.Log(r)
		if r.code != code {
			t.Fatalf("%v ends with %d, want %d", args, r.code, code)
		}
		for _, part := range parts {
			if !strings.Contains(r.out+r.err, part) {
				t.Errorf("%v does not print %q", args, part)
			}
		}
	}
	inGuest := func(script string) { t.Helper(); run(0, nil, "exec", "db", "sh", "-ec", script) }
	wantFile := func(path, want string) {
		t.Helper()
		if got, err := os.ReadFile(path); strings.TrimSpace(string(got)) != want {
			t.Errorf("%s has %q (%v), want %q", path, got, err, want)
		}
	}
	writeProject := func(excluded string) {
		putFile(t, dir+"/compose.yaml", fmt.Sprintf(`name: shop
services:
  db:
    image: %s
    command: sleep 100000
    stop_grace_period: 1s
    volumes: [./data:/data, ./media:/media]
    x-blixard: {backup_exclude: [%s]}
`, image, excluded))
		orPanic(0, os.Chmod(dir+"/compose.yaml", 0o644))
	}

	writeProject("/media")
	run(0, nil, "deploy", "-y")
	inGuest("echo monday >/data/orders; ln /data/orders /data/link; echo film >/media/film; echo layer >/in-layer")

	t.Log("the plan and 'backup enable' name the share")
	named := []string{"The backups of db contain the share " + data + " ("}
	run(0, append(named, `Not covered: the path "`+dir+"/media"), "backup", "enable", backuptest.Directory(t).Location)
	run(0, append(named, "KiB)"), "deploy", "--dry-run")

	t.Log("a verification and a duplicate write no path of the host")
	inGuest("echo tuesday >/data/orders; echo newer >/media/film")
	run(0, []string{data}, "backup", "verify", "shop", "--skip-file-systems")
	run(0, []string{"--to DIRECTORY"}, "backup", "restore", "db", "--name", "twin")
	run(0, nil, "rm", "twin")
	wantFile(data+"/orders", "tuesday")

	t.Log("the files go into an empty directory")
	run(failure.ExitConflict, []string{"not empty"}, "backup", "restore", "db", "--to", "data")
	run(0, nil, "backup", "restore", "db", "--to", "old")
	wantFile(dir+"/old/link", "monday")

	t.Log("a file that the guest can't read makes the backup incomplete")
	inGuest("echo later >/in-layer")
	orPanic(0, os.WriteFile(data+"/secret", []byte("of root"), 0o600))
	incomplete := []string{"incomplete", "it lacks " + data, "permission denied"}
	run(failure.ExitPartial, incomplete, "backup", "create")
	run(0, append(incomplete, "BackupIncomplete"), "alert", "list")
	run(failure.ExitPartial, []string{"incomplete"}, "status")

	t.Log("the restore has the disk of that backup, and the share of the last one that contains it")
	inGuest("rm /in-layer")
	run(0, []string{"comes from an earlier backup", "are kept in " + data + ".before-restore-"}, "backup", "restore", "shop")
	inGuest(`test "$(cat /data/orders /in-layer /media/film | xargs)" = "monday later newer"; test /data/orders -ef /data/link; echo wednesday >/data/orders`)
	wantFile(data+"/link", "wednesday")
	kept := orPanic(filepath.Glob(dir + "/*data.*"))
	if len(kept) != 1 {
		t.Fatalf("beside the share are %v", kept)
	}
	wantFile(kept[0]+"/orders", "tuesday")
	run(0, nil, "backup", "create")
	run(0, []string{"on schedule"}, "status")

	t.Log("a share that opts out needs no restart, and is not missed")
	orPanic(0, os.WriteFile(data+"/secret", []byte("of root"), 0o600))
	before, _ := c.VM("db")
	writeProject("/media, /data")
	run(0, nil, "deploy", "-y")
	if after, _ := c.VM("db"); after.SpecGeneration != before.SpecGeneration {
		t.Error("the VM has got another generation")
	}
	run(0, nil, "backup", "create")
}

// The share has the rights of the daemon, as that of a NixOS VM, and is not on the server with the repository.
func TestShareOfAnotherHostReturnsAfterItsDeletion(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	allowed := newWorkDir(t)
	data := allowed + "/data"
	putFile(t, data+"/orders", "monday")
	orPanic(0, os.Chown(data+"/orders", 7, 8))

	c := upForImages(t, 1)
	c.Add("--role", "host", "--disk", "102400", "--allow-path", allowed).Start().Join(c.Node(1))
	c.AwaitReady()
	c.Must("node", "cordon", "n1")
	shares := fmt.Sprintf("shares=[{tag: a, source: %s, mount_point: /data}]", data)
	c.Must("vm", "create", "db", "--image", startRegistry(t).Image("debian"), "--stop-timeout", "1", "--set", shares, "--", "sleep", "100000")
	c.Prints([]string{"contain the share " + data}, "backup", "enable", backuptest.Directory(t).Location, "--sheet", t.TempDir()+"/sheet")
	id := orPanic(c.Node(1).Local().API.Backup.GetBackupStatus(t.Context(), &blixardv1.GetBackupStatusRequest{})).Subjects[0].Saved.BackupId

	// Only the second restore has a present VM that shares the path.
	c.Must("vm", "delete", "-y", "db")
	orPanic(0, os.RemoveAll(data))
	c.Fails(failure.ExitPartial, []string{"no present VM db writes it", "--at " + id[:8]}, "backup", "restore", "db", "--no-wait")
	if fileExists(data) {
		t.Error("the restore has written a path of the backup")
	}

	c.Must("backup", "restore", "vm/db", "--at", id[:8])
	c.Prints([]string{"7:8", "monday"}, "exec", "db", "sh", "-c", "stat -c %u:%g /data/orders; cat /data/orders")
}

// On two machines, a deploy copies the directory into a volume, so it can't give the live share back.
func TestLiveShareReturnsAsAVolumeOnTwoMachines(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	dir := newWorkDir(t)
	data := dir + "/data"
	c := upForImages(t, 1)
	putFile(t, data+"/orders", "monday")
	putFile(t, dir+"/compose.yaml", fmt.Sprintf(`name: shop
services:
  db: {image: %q, command: sleep 100000, stop_grace_period: 1s, volumes: ["./data:/data"]}
`, startRegistry(t).Image("debian")))
	onSocket := func(args ...string) []string { return append([]string{"--server", c.Node(1).Socket(), "-y"}, args...) }
	c.Prints([]string{"is a live share"}, onSocket("deploy", dir)...)
	c.enableBackups()
	id := orPanic(c.Node(1).Local().API.Backup.GetBackupStatus(t.Context(), &blixardv1.GetBackupStatusRequest{})).Subjects[0].Saved.BackupId

	c.Must(onSocket("project", "delete", "shop")...)
	orPanic(0, os.RemoveAll(data))
	c.Add("--role", "host", "--disk", "102400").Start().Join(c.Node(1))
	c.AwaitReady()

	export := []string{"backup", "restore", "vm/db", "--at", id[:8], "--share", data, "--to"}
	c.Fails(failure.ExitPartial, []string{"db stays stopped", strings.Join(export, " ") + " " + data}, onSocket("backup", "restore", "shop")...)
	c.Must(append(export, data)...)
	c.Prints([]string{"is copied into the volume"}, onSocket("deploy", dir)...)
	c.Must("start", "db")
	c.Prints([]string{"monday"}, "exec", "db", "cat", "/data/orders")

	c.Must("exec", "db", "sh", "-c", "echo tuesday >/data/orders")
	db, _ := c.VM("db")
	volume := db.Spec.Volumes[0].Volume
	c.Fails(failure.ExitConflict, []string{"volume import " + volume}, onSocket("backup", "restore", "vm/db", "--at", id[:8])...)
	c.Must("stop", "db")
	c.Must(append(export, dir+"/old")...)
	c.Must("-y", "volume", "import", volume, dir+"/old", "--replace")
	c.Must("start", "db")
	c.Prints([]string{"monday"}, "exec", "db", "cat", "/data/orders")
}

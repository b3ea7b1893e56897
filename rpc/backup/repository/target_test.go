package repository

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/rpc/backup/backuptest"
	"github.com/blixard/blixard/rpc/backup/restic"
)

// roundTrip makes two backups, and reads the second one as a new machine would.
func (f *fixture) roundTrip() (id string) {
	f.t.Helper()
	id = f.backUp(f.write("_c_", f.write("ab.", nil)))

	other := open(f.t, f.target)
	other.wantContent(other.list().NewestVolume("", "1-7"), "ac.")
	return id
}

// wantRefusal requires that Init fails after a change of the target.
func (f *fixture) wantRefusal(cause error, change func(*backuptest.Target)) {
	f.t.Helper()
	target := backuptest.Target{Location: f.target.Location, Credentials: proto.CloneOf(f.target.Credentials)}
	change(&target)
	_, _, err := open(f.t, target).Init(f.t.Context())
	wantCause(f.t, err, cause)
}

func TestSFTP(t *testing.T) {
	t.Parallel()
	f := create(t, backuptest.SFTP(t))
	f.roundTrip()

	stranger := backuptest.SFTP(t).Credentials
	address, _, _ := strings.Cut(f.target.Credentials.SshKnownHosts, " ")
	_, otherHostKey, _ := strings.Cut(stranger.SshKnownHosts, " ")
	f.wantRefusal(restic.ErrWrongPassword, func(t *backuptest.Target) { t.Credentials.Password = "wrong" })
	f.wantRefusal(restic.ErrDenied, func(t *backuptest.Target) { t.Credentials.SshPrivateKey = stranger.SshPrivateKey })
	f.wantRefusal(restic.ErrUntrusted, func(t *backuptest.Target) { t.Credentials.SshKnownHosts = address + " " + otherHostKey })
	f.wantRefusal(restic.ErrUnreachable, func(t *backuptest.Target) { t.Location = "sftp://me@127.0.0.1:1/dir" })
}

func TestS3(t *testing.T) {
	slow(t)
	f := create(t, backuptest.S3(t))
	must(t, f.prune(f.roundTrip()))
	f.target.Restic(t, "check", "--read-data")

	f.wantRefusal(restic.ErrDenied, func(t *backuptest.Target) { t.Credentials.S3SecretAccessKey = "wrong" })
	f.wantRefusal(restic.ErrDenied, func(t *backuptest.Target) { t.Credentials.S3AccessKeyId = "wrong" })
	f.wantRefusal(restic.ErrUnreachable, func(t *backuptest.Target) { t.Location = "s3:http://127.0.0.1:1/bucket" })
}

func TestAppendOnlyREST(t *testing.T) {
	slow(t)
	f := create(t, backuptest.AppendOnlyREST(t, true))
	wantCause(t, f.prune(f.roundTrip()), restic.ErrAppendOnly)
	f.backUp(f.write("d", nil))
	if backups := f.list().Backups; len(backups) != 2 {
		t.Errorf("the backups are %v", backups)
	}

	f.wantRefusal(restic.ErrDenied, func(t *backuptest.Target) { t.Credentials.RestPassword = "wrong" })
	f.wantRefusal(restic.ErrUntrusted, func(t *backuptest.Target) { t.Credentials.CaCertificates = "" })
	f.wantRefusal(restic.ErrUnreachable, func(t *backuptest.Target) { t.Location = "rest:http://127.0.0.1:1/" })
}

func TestTargetThatKeepsEvenLocks(t *testing.T) {
	slow(t)
	f := create(t, backuptest.AppendOnlyREST(t, false))
	wantCause(t, f.prune(f.backUp(f.write("a", nil))), restic.ErrAppendOnly)

	// An exclusive lock of the pruning would prevent each later backup.
	f.wantContent(f.write("b", nil), "b")
}

// mountSmallDisk puts a target that is a local directory on a file system of 2 MiB, and returns the mount point.
func mountSmallDisk(t *testing.T, target backuptest.Target) string {
	t.Helper()
	dir := target.Location[strings.Index(target.Location, os.TempDir()):]
	must(t, os.Mkdir(dir, 0o700))
	if err := unix.Mount("tmpfs", dir, "tmpfs", 0, "size=2m"); err != nil {
		t.Skipf("mount a tmpfs: %v", err)
	}
	t.Cleanup(func() { unix.Unmount(dir, unix.MNT_DETACH) })
	return dir
}

func TestFullTargetLosesNothing(t *testing.T) {
	slow(t)
	for name, start := range map[string]func(testing.TB) backuptest.Target{"directory": backuptest.Directory, "sftp": backuptest.SFTP} {
		t.Run(name, func(t *testing.T) {
			target := start(t)
			dir := mountSmallDisk(t, target)
			f := create(t, target)
			f.backUp(f.write("a", nil))

			_, err := f.tryWrite("bcdefg", nil)
			wantCause(t, err, restic.ErrFull)

			// A restore does not even write a lock.
			must(t, unix.Mount("", dir, "", unix.MS_REMOUNT|unix.MS_RDONLY, ""))
			f.wantContent(f.list().NewestVolume("", "1-7"), "a")
		})
	}
}

func TestMissingDirectoryIsNotCreatedByABackup(t *testing.T) {
	f := open(t, backuptest.Directory(t))
	_, err := f.tryWrite("a", nil)
	wantCause(t, err, restic.ErrNoRepository)
	if _, err := os.Stat(f.target.Location); err == nil {
		t.Error("the directory exists")
	}
}

func TestOnlyFilesOfCrashedProcessesAreRemoved(t *testing.T) {
	dir := t.TempDir()
	inUse, err := newScratch(dir)
	must(t, err)
	defer inUse.remove()
	must(t, os.MkdirAll(filepath.Join(scratchParent(dir), "crashed/volume-1"), 0o700))

	must(t, RemoveLeftovers(dir))
	if left, _ := filepath.Glob(scratchParent(dir) + "/*"); len(left) != 1 || left[0] != inUse.path {
		t.Errorf("%v remain, want %s", left, inUse.path)
	}
}

package location

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/procfile"
	"github.com/blixard/blixard/vmm/testtier"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func mountTmpfs(t *testing.T, dir string) {
	t.Helper()
	must(t, os.MkdirAll(dir, 0o755))
	must(t, unix.Mount("none", dir, "tmpfs", 0, ""))
	t.Cleanup(func() { _ = unix.Unmount(dir, unix.MNT_DETACH) })
}

func wantLocation(t *testing.T, path, want string) {
	t.Helper()
	if got, err := Of(path); err != nil || got.String() != want {
		t.Errorf("%s is %v (%v), want %s", path, got, err, want)
	}
}

func TestLocationIsThePathInsideOfTheFileSystem(t *testing.T) {
	if !testtier.HasOwnMounts(t) {
		return
	}
	root := t.TempDir()
	mountTmpfs(t, root)
	tank := root + "/my tank"
	testtier.MountSmall(t, "ext4", tank)
	must(t, os.Mkdir(tank+"/db", 0o755))
	must(t, os.WriteFile(tank+"/db/a.img", nil, 0o644))
	must(t, os.Symlink("my tank/db", root+"/link"))
	testtier.Bind(t, tank+"/db", root+"/bound")

	wantLocation(t, tank, "/ in ext4")
	wantLocation(t, tank+"/db/a.img", "/db/a.img in ext4")
	wantLocation(t, tank+"/db/missing/too", "/db/missing/too in ext4")
	wantLocation(t, root+"/link", "/db in ext4")
	wantLocation(t, root+"/bound/a.img", "/db/a.img in ext4")

	must(t, unix.Unmount(tank, 0))
	wantLocation(t, tank+"/db", "/my tank/db in tmpfs")

	// A new disk has another device and another fsid.
	testtier.MountSmall(t, "ext4", tank)
	wantLocation(t, tank+"/db", "/db in ext4")
}

// systemd binds each of ReadWritePaths onto itself. A later mount hides such a bind mount, which stays in the list.
func TestSandboxDoesNotChangeALocation(t *testing.T) {
	if !testtier.HasOwnMounts(t) {
		return
	}
	root := t.TempDir()
	mountTmpfs(t, root)
	db := root + "/tank/db"
	must(t, os.MkdirAll(db, 0o755))
	must(t, os.WriteFile(Fstab, []byte("# a comment\r\ntank "+root+"/tank/ ext4 noauto 0 0\r\n/dev/sda2 none swap sw\r\n"), 0o644))
	testtier.Bind(t, root+"/tank", root+"/tank")
	testtier.Bind(t, db, db)

	wantLocation(t, db, "/tank/db in tmpfs")
	if point, err := FindUnmounted(db); err != nil || point != root+"/tank" {
		t.Errorf("the missing mount is %q (%v)", point, err)
	}

	testtier.MountSmall(t, "ext4", root+"/tank")
	wantLocation(t, db, "/db in ext4")
	if point, err := FindUnmounted(db); err != nil || point != "" {
		t.Errorf("after the mount, the missing mount is %q (%v)", point, err)
	}
}

func TestSubvolumeIsPartOfTheLocation(t *testing.T) {
	btrfs := testtier.Program(t, "btrfs")
	if !testtier.HasOwnMounts(t) {
		return
	}
	top := filepath.Join(t.TempDir(), "top")
	testtier.MountSmall(t, "btrfs", top)
	const script = `"$0" subvolume create "$1/@data"; mount -o subvol=@data,X-mount.mkdir "$(findmnt -no SOURCE "$1")" "$1/srv"`
	must(t, exec.Command("sh", "-ec", script, btrfs, top).Run())

	wantLocation(t, top+"/srv/db", "/@data/db in btrfs")
	must(t, unix.Unmount(top+"/srv", 0))
	wantLocation(t, top+"/srv/db", "/srv/db in btrfs")

	if isMounted, err := IsMounted(top + "/@data"); !isMounted {
		t.Errorf("a subvolume at its own place counts as missing (%v)", err)
	}
}

func TestLocationOfMountThatHasItsPathInItsSource(t *testing.T) {
	for name, c := range map[string]struct{ line, want string }{
		"a dataset":                 {"1 0 0:50 / /tank/db rw - zfs tank/db rw", "/ in zfs tank/db"},
		"a bind mount of a dataset": {"1 0 0:51 /var/db /var/db rw - zfs rpool/persist rw", "/var/db in zfs rpool/persist"},
		"a bind mount of NFS":       {"1 0 0:52 / /mnt/vms rw - nfs4 [fd00::1]:/export/vms rw", "/export/vms in nfs4"},
		"a replaced file":           {"1 0 8:1 /home/a.conf//deleted /content rw - ext4 /dev/sda1 rw", "/home/a.conf in ext4"},
	} {
		if got := ofMount(procfile.ParseMounts(c.line)[0]).String(); got != c.want {
			t.Errorf("%s is %s, want %s", name, got, c.want)
		}
	}
}

func TestDatasetDiffersFromItsMountPoint(t *testing.T) {
	mounts := procfile.ParseMounts("1 0 0:50 / /tank rw - zfs tank rw\n2 1 0:51 / /tank/db rw - zfs tank/db rw")
	if bare := ofMount(mounts[0]).join("db"); bare == ofMount(mounts[1]) {
		t.Errorf("both are %v", bare)
	}
}

func TestPrivateTmpCountsAsTheDirectoryThatItReplaces(t *testing.T) {
	const private = "/systemd-private-0f3a-blixard.service-Xq81Zk/tmp"
	for root, want := range map[string]string{
		"/var/tmp" + private:     "/var/tmp",
		"/tmp" + private + "/db": "/tmp/db",
		private:                  "/", // /tmp is a file system of its own
	} {
		if got := ofMount(procfile.Mount{Type: "ext4", Root: root}).Path; got != want {
			t.Errorf("%s counts as %s, want %s", root, got, want)
		}
	}
}

func TestChangeNamesInnerPathsOnlyIfNothingElseDiffers(t *testing.T) {
	now := Location{Type: "ext4", Path: "/tank/db"}
	for before, want := range map[Location]string{
		{Type: "zfs", Dataset: "tank/db", Path: "/"}: "it was on zfs tank/db, and is now on ext4",
		{Type: "ext4", Path: "/db"}:                  "counted from the root of its ext4 file system, it was /db, and is now /tank/db",
	} {
		if got := DescribeChange(before, now); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

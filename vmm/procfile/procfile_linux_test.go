package procfile

import (
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"
)

func TestNameOfProcessMayLookLikeFields(t *testing.T) {
	got, err := ParseStat("10 (a) S (b\n) Z 9 1 1 34818 -1 4 0 0 0 0 150 50 0 0 20 0 3 0 9900 0\n")
	want := Stat{Name: "a) S (b\n", State: Zombie, Parent: 9, Terminal: 34818, Flags: 4, UserTicks: 150, SystemTicks: 50, Threads: 3, StartTicks: 9900}
	if err != nil || got != want {
		t.Errorf("got %+v, %v; want %+v", got, err, want)
	}
}

func TestIncompleteStatIsRejected(t *testing.T) {
	for _, content := range []string{"", "10 (a", "10 (a) S 9 1 1"} {
		if got, err := ParseStat(content); err == nil {
			t.Errorf("%q is accepted as %+v", content, got)
		}
	}
}

func TestChildIsFoundUntilItEnds(t *testing.T) {
	child := exec.CommandContext(t.Context(), "sleep", "1000")
	if err := child.Start(); err != nil {
		t.Fatal(err)
	}
	pid := child.Process.Pid

	if children := Children(os.Getpid()); !slices.Contains(children, pid) {
		t.Errorf("the children are %v, want %d", children, pid)
	}
	if stat := ReadProcesses()[pid]; stat.Parent != os.Getpid() {
		t.Errorf("the child is listed as %+v", stat)
	}
	if stat := ReadThreads(os.Getpid())[os.Getpid()]; stat.ArgStart == 0 {
		t.Errorf("the first thread of the test is listed as %+v", stat)
	}

	child.Process.Kill()
	child.Wait()
	if _, err := ReadStat(pid); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("after the end of the child, the error is %v", err)
	}
}

func TestTableReturnsNumbersByName(t *testing.T) {
	table := ParseTable("Dirty:  16 kB\n\noom_kill 2\nUid:\t0\t33\nGroups:\n")
	for _, test := range []struct {
		name   string
		column int
		want   uint64
	}{
		{"Dirty", 0, 16}, {"oom_kill", 0, 2}, {"Uid", 1, 33}, {"Groups", 0, 0}, {"missing", 0, 0},
	} {
		if got := table.NumberAt(test.name, test.column); got != test.want {
			t.Errorf("%s is %d, want %d", test.name, got, test.want)
		}
	}
}

func TestPathOfMountIsUnescaped(t *testing.T) {
	got := ParseMounts(`25 22 254:32 /sub /my\040"data"\134040 ro shared:1 - ext4 /dev/vdc rw,discard` + "\n26 22\n")
	want := []Mount{{ID: "25", Root: "/sub", Point: `/my "data"\040`, Type: "ext4", Source: "/dev/vdc", Options: "rw,discard"}}
	if !slices.Equal(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

func TestOnlyMappingsOfFilesAreRead(t *testing.T) {
	path := filepath.Join(t.TempDir(), "maps")
	content := "7f00-7f01 rw-s 00000000 fe:10 1234   /srv/my  db\n7f02-7f03 rw-p 00000000 00:00 0   [stack]\n"
	if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}

	want := []Mapping{{Begin: 0x7f00, End: 0x7f01, Major: 0xfe, Minor: 0x10, Inode: 1234, Path: "/srv/my  db"}}
	if got := ReadMappings(path); !slices.Equal(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

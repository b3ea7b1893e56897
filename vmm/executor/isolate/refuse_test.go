package isolate

import (
	"bufio"
	"errors"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"testing"

	"github.com/blixard/blixard/vmm/executor/isolate/cgroup"
	"github.com/blixard/blixard/vmm/shim/shimproc"
)

func TestRefuseVMs(t *testing.T) {
	refuse, err := RefuseVMs("200000-200999")
	if err != nil {
		t.Fatal(err)
	}
	if err := refuse(os.Getpid(), uint32(os.Getuid())); err != nil {
		t.Errorf("this process is refused: %v", err)
	}
	for _, uid := range []uint32{200000, 200999} {
		if err := refuse(os.Getpid(), uid); !errors.Is(err, ErrVMProcess) {
			t.Errorf("user %d: %v", uid, err)
		}
	}
	if err := refuse(os.Getpid(), 201000); err != nil {
		t.Errorf("a user behind the range is refused: %v", err)
	}
	// Start a grandchild of a process with the shim's name.
	cmd := exec.Command("/bin/sh", "-c", "/bin/sh -c 'echo $$; read x'; exit 0")
	cmd.Args[0] = "/usr/libexec/blixard/" + shimproc.Name
	in, _ := cmd.StdinPipe()
	out, _ := cmd.StdoutPipe()
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	defer cmd.Wait()
	defer in.Close()
	line, _ := bufio.NewReader(out).ReadString('\n')
	pid, err := strconv.Atoi(strings.TrimSpace(line))
	if err != nil || pid == cmd.Process.Pid {
		t.Fatalf("the grandchild says %q: %v", line, err)
	}
	if err := refuse(pid, uint32(os.Getuid())); !errors.Is(err, ErrVMProcess) {
		t.Errorf("a process below a shim: %v", err)
	}
	if _, err := RefuseVMs("5-2"); err == nil {
		t.Error("a range that is none is taken")
	}
}

func TestVMCgroupPatternMatchesOnlyVMs(t *testing.T) {
	owned := cgroup.Name("id")
	for path, want := range map[string]bool{
		"0::/" + owned + "/0123456789abcdef/1.2.3":                               true,
		"1:name=systemd:/\n0::/system.slice/blixard.service/" + owned + "/shims": true,
		"0::/": false,
		"0::/system.slice/blixard.service/daemon":    false,
		"0::/user.slice/blixard.sh":                  false,
		"4:memory:/" + owned + "/x\n0::/user.slice/": false,
	} {
		if got := vmCgroup.MatchString(path); got != want {
			t.Errorf("%q: %t, want %t", path, got, want)
		}
	}
}

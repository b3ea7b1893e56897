package guest_test

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/vmm/guest/agent"
	"github.com/blixard/blixard/vmm/guest/boot"
	"github.com/blixard/blixard/vmm/guest/testparams"
	"github.com/blixard/blixard/vmm/guest/tsc"
	"github.com/blixard/blixard/vmm/testtier"
)

// These tests boot real guests under emulation. They need scripts/setup, and use about 4 seconds of
// CPU each.

// waitTimeout is long enough for a busy machine.
const waitTimeout = 4 * time.Minute

func TestGuestBootsServesAgentAndPowersOff(t *testing.T) {
	vm := startVM(t, testparams.Params{Params: boot.Params{Name: "web", UID: "u-1", Attempt: 3}, Tick: 200 * time.Millisecond})
	vm.awaitLine("blixard-guest: up name=web uid=u-1 attempt=3")
	t.Logf("up after %v", time.Since(vm.started).Round(10*time.Millisecond))
	for n := 1; n <= 3; n++ {
		vm.awaitLine(fmt.Sprintf("blixard-guest: tick %d name=web", n))
	}

	a := agent.NewClient(vm.dialSocket("agent"))
	in := bytes.Repeat([]byte("through the guest \xfe"), 100_000)
	cat, err := a.Exec(t.Context(), agent.Command{Argv: []string{"cat"}})
	if err != nil {
		t.Fatal(err)
	}
	go func() { cat.Write(in); cat.CloseInput() }()
	var out bytes.Buffer
	if exit, err := cat.Wait(agent.Output{Stdout: &out}); err != nil || exit.Code != 0 || !bytes.Equal(out.Bytes(), in) {
		t.Errorf("cat: %+v, %v, %d bytes", exit, err, out.Len())
	}

	// A host that leaves in the middle of a transfer does not disturb the next.
	for range 3 {
		flood, err := a.Exec(t.Context(), agent.Command{Argv: []string{"cat", "/dev/zero"}})
		if err != nil {
			t.Fatal(err)
		}
		go flood.Write(in)
		r, w := io.Pipe()
		go func() { _, err := flood.Wait(agent.Output{Stdout: w}); w.CloseWithError(err) }()
		if _, err := io.CopyN(io.Discard, r, 1<<20); err != nil {
			t.Fatal(err)
		}
		a.Close()
		r.Close()
		a = agent.NewClient(vm.dialSocket("agent"))
		if err := a.Ping(t.Context()); err != nil {
			t.Fatalf("ping by the next host: %v", err)
		}
	}

	vm.pressPowerButton()
	vm.awaitLine("blixard-guest: power button, shutting down")
	vm.awaitExit(0)
}

func TestDeafGuestIgnoresPowerButton(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	vm := startVM(t, testparams.Params{Params: boot.Params{Name: "deaf"}, Tick: 100 * time.Millisecond, Behave: testparams.Behaviour{Kind: testparams.Deaf}})
	vm.awaitLine("blixard-guest: up name=deaf")
	vm.pressPowerButton()
	vm.awaitLine("blixard-guest: power button, ignored")
	after := vm.lastTick()
	for n := after + 1; n <= after+5; n++ {
		vm.awaitLine(fmt.Sprintf("blixard-guest: tick %d name=deaf", n))
	}
}

func TestGuestExitsWithCode(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	vm := startVM(t, testparams.Params{Behave: testparams.Behaviour{Kind: testparams.Exit, Code: 7}})
	vm.awaitExit(7)
	vm.awaitLine("blixard-guest: up")
}

func TestCrashAfterPanicsGuest(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	vm := startVM(t, testparams.Params{Tick: 100 * time.Millisecond, Behave: testparams.Behaviour{Kind: testparams.CrashAfter, After: 3 * time.Second}})
	vm.awaitExit(0) // with -no-reboot, QEMU exits at the reset after a panic
	vm.awaitLine("blixard-guest: tick 1")
	vm.awaitLine("Kernel panic - not syncing: Attempted to kill init!")
}

// vm is a running QEMU.
type vm struct {
	t       *testing.T
	dir     string
	started time.Time
	exited  chan struct{} // closed when cmd has ended
	cmd     *exec.Cmd
	stderr  bytes.Buffer
}

func startVM(t *testing.T, p testparams.Params) *vm {
	t.Helper()
	qemu := testtier.Program(t, "qemu-system-x86_64")
	cache := testtier.CacheDir()
	kernel := filepath.Join(cache, "vmlinux")
	initrd := filepath.Join(cache, "initrd")
	for _, f := range []string{kernel, initrd} {
		if _, err := os.Stat(f); err != nil {
			t.Skipf("no guest to boot: run scripts/setup (%v)", err)
		}
	}
	khz, err := tsc.KHz()
	if err != nil {
		t.Skip(err)
	}
	words, err := p.Cmdline()
	if err != nil {
		t.Fatal(err)
	}
	// Not t.TempDir: a socket's path must be shorter than a test's name can be.
	dir, err := os.MkdirTemp("", "guest-")
	if err != nil {
		t.Fatal(err)
	}
	v := &vm{t: t, dir: dir, exited: make(chan struct{})}
	v.cmd = exec.Command(qemu, qemuArgs(dir, kernel, initrd, khz, words)...)
	v.cmd.Stderr = &v.stderr
	v.started = time.Now()
	if err := v.cmd.Start(); err != nil {
		t.Fatal(err)
	}
	go func() {
		_ = v.cmd.Wait() // the state has the exit code
		close(v.exited)
	}()
	t.Cleanup(func() {
		_ = v.cmd.Process.Kill()
		<-v.exited
		if t.Failed() {
			t.Logf("QEMU: %s\nconsole:\n%s", v.stderr.Bytes(), v.readConsole())
		}
		os.RemoveAll(dir)
	})
	return v
}

// qemuArgs returns a command line that boots reliably under emulation.
//
// Without tsc_early_khz, the guest calibrates the TSC against an emulated timer, which never
// finishes on a busy host. With tsc=reliable and no PIT or PIC, the guest has no periodic timer and
// uses almost no CPU while idle. The crypto self-tests would take half a second.
func qemuArgs(dir, kernel, initrd string, khz int, words string) []string {
	return []string{
		"-accel", "tcg", "-cpu", "max,erms=off,fsrm=off,la57=off", "-smp", "1", "-m", "128",
		"-M", "microvm,acpi=on,pit=off,pic=off", "-global", "virtio-mmio.force-legacy=false",
		"-nodefaults", "-no-user-config", "-display", "none", "-no-reboot",
		"-chardev", "socket,id=con,path=" + dir + "/console,server=on,wait=off,logfile=" + dir + "/console.log",
		"-serial", "chardev:con",
		"-qmp", "unix:" + dir + "/qmp,server=on,wait=off",
		"-device", "virtio-serial-device,id=vs",
		"-chardev", "socket,id=ag,path=" + dir + "/agent,server=on,wait=off",
		"-device", "virtserialport,bus=vs.0,chardev=ag,name=" + agent.Port.Name,
		"-device", "isa-debug-exit,iobase=0xf4,iosize=0x04",
		"-kernel", kernel, "-initrd", initrd,
		"-append", fmt.Sprintf("console=ttyS0 quiet tsc_early_khz=%d tsc=reliable nokaslr mitigations=off "+
			"cryptomgr.notests panic=-1 reboot=t %s", khz, words),
	}
}

func (v *vm) readConsole() string {
	b, _ := os.ReadFile(filepath.Join(v.dir, "console.log")) // a missing file means no output yet
	return strings.ReplaceAll(string(b), "\r\n", "\n")
}

// awaitLine waits until the console has a line that begins with want, or has
// it after a kernel's time stamp.
func (v *vm) awaitLine(want string) {
	v.t.Helper()
	v.waitFor(fmt.Sprintf("the line %q", want), func() bool {
		for line := range strings.Lines(v.readConsole()) {
			if _, output, ok := strings.Cut(line, "] "); ok && strings.HasPrefix(line, "[") {
				line = output
			}
			if strings.HasPrefix(line, want) && strings.HasSuffix(line, "\n") {
				return true
			}
		}
		return false
	})
}

func (v *vm) lastTick() (n int) {
	for line := range strings.Lines(v.readConsole()) {
		_, _ = fmt.Sscanf(line, "blixard-guest: tick %d ", &n) // other lines leave n
	}
	return n
}

func (v *vm) waitFor(what string, ok func() bool) {
	v.t.Helper()
	for deadline := time.Now().Add(waitTimeout); !ok(); time.Sleep(5 * time.Millisecond) {
		select {
		case <-v.exited:
			if ok() {
				return
			}
			v.t.Fatalf("QEMU exited with %d before %s", v.cmd.ProcessState.ExitCode(), what)
		default:
		}
		if time.Now().After(deadline) {
			v.t.Fatalf("waited %v for %s", waitTimeout, what)
		}
	}
}

func (v *vm) awaitExit(code int) {
	v.t.Helper()
	select {
	case <-v.exited:
		if got := v.cmd.ProcessState.ExitCode(); got != code {
			v.t.Errorf("QEMU exited with %d, want %d", got, code)
		}
	case <-time.After(waitTimeout):
		v.t.Fatalf("waited %v for QEMU to exit", waitTimeout)
	}
}

func (v *vm) dialSocket(socket string) net.Conn {
	v.t.Helper()
	c, err := net.Dial("unix", filepath.Join(v.dir, socket))
	if err != nil {
		v.t.Fatal(err)
	}
	v.t.Cleanup(func() { c.Close() })
	_ = c.SetDeadline(time.Now().Add(waitTimeout))
	return c
}

func (v *vm) pressPowerButton() {
	v.t.Helper()
	c := v.dialSocket("qmp")
	defer c.Close()
	r := bufio.NewReader(c)
	for _, command := range []string{"", "qmp_capabilities", "system_powerdown"} {
		if command != "" {
			fmt.Fprintf(c, "{\"execute\":%q}\n", command)
		}
		if line, err := r.ReadBytes('\n'); err != nil || bytes.Contains(line, []byte(`"error"`)) {
			v.t.Fatalf("QMP %s: %s, %v", command, line, err)
		}
	}
}

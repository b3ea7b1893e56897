package cloudhv

import (
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/drivertest"
	"github.com/blixard/blixard/vmm/network"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/console"
	"github.com/blixard/blixard/vmm/storage"
)

func TestCommandLine(t *testing.T) {
	b := drivertest.SampleBoot()
	b.Disks[1].Path = "/s/a,b/data.raw"
	argv, err := (&Driver{program: "/usr/bin/cloud-hypervisor"}).buildArgv(b)
	if err != nil {
		t.Fatal(err)
	}
	const want = `/usr/bin/cloud-hypervisor
--api-socket path=/r/v/ab/api
--event-monitor path=/r/v/ab/events.pipe
--log-file /r/v/ab/vmm.log.pipe
--seccomp true
--cpus boot=2
--memory size=256M
--serial tty
--console off
--pvpanic
--vsock cid=3,socket=/r/v/ab/vsock
--kernel /s/kernel
--cmdline console=ttyS0 quiet panic=-1 reboot=t blixard.agent=vsock blixard.name=web blixard.uid=1-5 blixard.attempt=2 root=/dev/vda x="a b"
--initramfs /s/initrd
--balloon size=0,deflate_on_oom=on,free_page_reporting=on
--disk path=/s/vms/1-5/disks/root.raw,image_type=raw,serial=root,bw_size=1000000,bw_refill_time=1000,ops_size=100,ops_refill_time=1000 path="/s/a,b/data.raw",image_type=raw,serial=data,readonly=on`
	if got := strings.ReplaceAll(strings.Join(argv, " "), " --", "\n--"); got != want {
		t.Errorf("got:\n%s\nwant:\n%s", got, want)
	}
}

func TestCommandLinePassesDevicesThrough(t *testing.T) {
	p := driver.Dir{Run: t.TempDir(), State: t.TempDir()}
	b := driver.Boot{Name: "a", VCPUs: 1, MemoryMiB: 64, Kernel: "/k", Dir: p, Devices: []string{"0000:01:00.0", "0000:02:00.0"}}
	argv, err := (&Driver{program: "ch"}).buildArgv(b)
	if err != nil {
		t.Fatal(err)
	}
	if line := strings.Join(argv, " "); !strings.Contains(line, "--device path=/sys/bus/pci/devices/0000:01:00.0 path=/sys/bus/pci/devices/0000:02:00.0") {
		t.Error(line)
	}
}

func TestCommandLineHasShares(t *testing.T) {
	b := drivertest.SampleBoot()
	b.Shares = []driver.Share{{Tag: "a", Socket: "/r/fs,0", Step: []string{"/s"}}}
	argv, err := (&Driver{}).buildArgv(b)
	line := strings.Join(argv, " ")
	for _, want := range []string{"M,shared=on ", `--fs tag=a,socket="/r/fs,0",num_queues=1,queue_size=1024`} {
		if err != nil || !strings.Contains(line, want) {
			t.Errorf("no %q in %s (%v)", want, line, err)
		}
	}
}

// cloud-hypervisor boots a guest again after a reset, also while no daemon is running.
func TestEachResetEndsVM(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, eventsFile), []byte("{\"source\":\"vm\",\"event\":\"rebooting\"}\n\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	r := &eventWatcher{path: filepath.Join(dir, eventsFile), log: slog.New(slog.DiscardHandler)}
	r.shutDownIfReset(t.Context())
	if !r.reset {
		t.Error("a reset from before the daemon's start was not seen")
	}

	r.reset = false
	f, err := os.OpenFile(r.path, os.O_APPEND|os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	fmt.Fprint(f, "{\n  \"source\": \"guest\",\n  \"event\": \"panic\"\n}\n\n{\n  \"source\": \"v") // the second event is incomplete
	r.shutDownIfReset(t.Context())
	fmt.Fprint(f, "m\",\n  \"event\": \"rebooting\"\n}\n\n")
	r.shutDownIfReset(t.Context())
	if !r.reset || !r.panicked {
		t.Errorf("%+v", r)
	}
	vm := driver.Dir{Run: dir, Console: filepath.Join(dir, "console")}
	if err := os.WriteFile(vm.Console, []byte("Kernel panic - not syncing: x\n"+strings.Repeat("the next boot\n", 2000)), 0o600); err != nil {
		t.Fatal(err)
	}
	if e := r.classifyExit(shim.Exit{}, true, vm.ConsoleTail(), vm); e.Reason != vocab.Panicked || !strings.HasSuffix(e.Message, "not syncing: x") {
		t.Errorf("%+v", e)
	}

	// A flood of events drops the oldest, but does not hide a later reset.
	w, err := console.Append(r.path, 1<<16)
	if err != nil {
		t.Fatal(err)
	}
	defer w.Close()
	r = &eventWatcher{path: r.path, log: slog.New(slog.DiscardHandler)}
	for range 10_000 {
		fmt.Fprint(w, "{\n  \"source\": \"virtio-device\",\n  \"event\": \"reset\"\n}\n\n")
	}
	fmt.Fprint(w, "{\n  \"source\": \"vm\",\n  \"event\": \"rebooting\"\n}\n\n")
	r.shutDownIfReset(t.Context())
	if !r.reset {
		t.Error("a reset after many events was not seen")
	}
}

// Disks are matched by serial, and taps by order. Unknown fields are preserved, and a mismatch is an
// error.
func TestRewriteConfigReplacesPaths(t *testing.T) {
	b := driver.Boot{Dir: driver.Dir{Run: "/2"}, Kernel: "/k2", Initrd: "/i2", Disks: []storage.Disk{{Name: "b", Path: "/2/b"}, {Name: "a", Path: "/2/a"}}, NICs: []network.NIC{{Tap: "t2"}}}
	got, err := rewriteConfig(b, []byte(`{"payload":{"kernel":"/k1","initramfs":"/i1","cmdline":"c","more":1},"cpus":{"boot_vcpus":1},
		"memory":{"size":12345678901234567},"disks":[{"path":"/1/a","serial":"a","id":"_disk0"},{"path":"/1/b","serial":"b"}],"net":[{"tap":"t1","mac":"m"}],"vsock":{"cid":3,"socket":"/1/vsock"}}`))
	const want = `{"cpus":{"boot_vcpus":1},"disks":[{"id":"_disk0","path":"/2/a","serial":"a"},{"path":"/2/b","serial":"b"}],` +
		`"memory":{"size":12345678901234567},"net":[{"mac":"m","tap":"t2"}],"payload":{"cmdline":"c","initramfs":"/i2","kernel":"/k2","more":1},"vsock":{"cid":3,"socket":"/2/vsock"}}`
	if err != nil || string(got) != want {
		t.Errorf("%s, %v", got, err)
	}
	for text, word := range map[string]string{
		`{"payload":{},"net":[{"tap":"t"}]}`:                                                    "0 entries in disks",
		`{"payload":{},"disks":[{"serial":"a"},{"serial":"x"}],"net":[{"tap":"t"}]}`:            `the disk "x"`,
		`{"payload":{},"disks":[{"serial":"a"},{}],"net":[{"tap":"t"}]}`:                        "serial",
		`{"payload":{},"disks":[{"serial":"a"},{"serial":"b"}],"net":null}`:                     "0 entries in net",
		`{"disks":[{"serial":"a"},{"serial":"b"}],"net":[{"tap":"t"}]}`:                         "payload",
		`{"payload":{},"disks":[{"serial":"a"},{"serial":"b"},{"serial":"b"}],"net":[{"t":1}]}`: "3 entries in disks",
	} {
		if got, err := rewriteConfig(b, []byte(text)); err == nil || !strings.Contains(err.Error(), word) {
			t.Errorf("%s: %s, %v", text, got, err)
		}
	}
}

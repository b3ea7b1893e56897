package cloudhv

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/httpvm"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/storage"
)

// Driver boots images with cloud-hypervisor. The whole VM is configured on the command line, so a
// daemon crash cannot leave it half configured.
//
// cloud-hypervisor reboots a guest within the same process. Blixard ends the process instead, and
// leaves the restart to the VM manager: see resets.
type Driver struct {
	Program string
	warn    func(msg string, args ...any)
}

func (d *Driver) PrepareCommand(_ context.Context, b driver.Boot) (driver.Command, error) {
	b, err := b.WithELFKernel()
	if err != nil {
		return driver.Command{}, err
	}
	argv, err := d.BuildArgv(b)
	if err != nil {
		return driver.Command{}, err
	}
	return d.newCommand(b, argv)
}

func (d *Driver) newCommand(b driver.Boot, argv []string) (driver.Command, error) {
	p := b.Dir
	if err := storage.RemoveStale(p.Run, driver.APISocket, driver.EventsFile, driver.VmmLog); err != nil {
		return driver.Command{}, err
	}
	return b.AddShareSteps(driver.Command{Argv: argv, Env: []string{"PATH=/usr/bin:/bin"}, Dir: p.Run, Output: p.ConsoleLog(), Logs: []shim.Log{p.WithPipe(p.HypervisorLog(driver.EventsFile)), p.WithPipe(p.HypervisorLog(driver.VmmLog))}, Balloon: b.BalloonMiB()}), nil
}

// baseArgv returns the command line of a cloud-hypervisor without a guest.
func (d *Driver) baseArgv(p driver.Dir) []string {
	return []string{
		d.Program,
		"--api-socket", "path=" + quoteOption(p.SocketPath(driver.APISocket)),
		"--event-monitor", "path=" + quoteOption(p.WithPipe(p.HypervisorLog(driver.EventsFile)).Pipe),
		"--log-file", p.WithPipe(p.HypervisorLog(driver.VmmLog)).Pipe,
		"--seccomp", "true",
	}
}

// BuildArgv returns the command line that boots b.
func (d *Driver) BuildArgv(b driver.Boot) ([]string, error) {
	cmdline, err := b.CommandLine("console=ttyS0", "quiet", "panic=-1", "reboot=t")
	if err != nil {
		return nil, err
	}
	memory := fmt.Sprintf("size=%dM", b.MemoryMiB)
	if len(b.Shares) > 0 {
		memory += ",shared=on"
	}
	argv := append(d.baseArgv(b.Dir),
		"--cpus", fmt.Sprintf("boot=%d", b.VCPUs),
		"--memory", memory,
		"--serial", "tty", "--console", "off", // stdout is the VM's console log
		"--pvpanic",
		"--kernel", b.Kernel, "--cmdline", cmdline,
	)
	if b.Initrd != "" {
		argv = append(argv, "--initramfs", b.Initrd)
	}
	if b.BalloonMiB() > 0 {
		argv = append(argv, "--balloon", "size=0,deflate_on_oom=on")
	}
	if len(b.Disks) > 0 {
		argv = append(argv, "--disk")
	}
	for _, disk := range b.Disks {
		// The format is explicit, so that a guest can't change it by writing an image header.
		word := fmt.Sprintf("path=%s,image_type=%s,serial=%s", quoteOption(disk.Path), disk.Format, disk.Name)
		if disk.ReadOnly {
			word += ",readonly=on"
		}
		if disk.BytesPerSecond > 0 {
			word += fmt.Sprintf(",bw_size=%d,bw_refill_time=%d", disk.BytesPerSecond, httpvm.RefillMs)
		}
		if disk.OpsPerSecond > 0 {
			word += fmt.Sprintf(",ops_size=%d,ops_refill_time=%d", disk.OpsPerSecond, httpvm.RefillMs)
		}
		argv = append(argv, word)
	}
	if len(b.NICs) > 0 {
		argv = append(argv, "--net")
	}
	for _, n := range b.NICs {
		argv = append(argv, "tap="+n.Tap+",mac="+n.MAC)
	}
	if len(b.Shares) > 0 {
		argv = append(argv, "--fs")
	}
	for _, s := range b.Shares {
		argv = append(argv, "tag="+s.Tag+",socket="+quoteOption(s.Socket)+",num_queues=1,queue_size=1024")
	}
	if len(b.Devices) > 0 {
		argv = append(argv, "--device")
	}
	for _, address := range b.Devices {
		argv = append(argv, "path="+filepath.Join(driver.PciDevices, address))
	}
	return argv, nil
}

// quoteOption makes a value safe inside cloud-hypervisor's comma syntax.
func quoteOption(s string) string {
	if strings.ContainsAny(s, ",[]= ") {
		return `"` + s + `"`
	}
	return s
}

func (d *Driver) OpenSession(p driver.Dir, tell func(driver.State)) driver.Session {
	c := Control{httpvm.Client{Socket: filepath.Join(p.Run, driver.APISocket)}}
	r := &Resets{Path: filepath.Join(p.Run, driver.EventsFile), control: c, Warn: d.warn}
	r.SkipOldEvents()
	s := &httpvm.Session{
		Place: p, Name: "cloud-hypervisor", Control: c, OnPoll: r.ShutDownIfReset, ReadCounters: c.DiskCounters,
		SaveSnapshot: c.SaveSnapshot, LoadSnapshot: func(ctx context.Context) error { return c.LoadSnapshot(ctx, filepath.Join(p.Run, RestoreDir)) },
		PressButton: func(ctx context.Context) error { return c.putAPI(ctx, "vm.power-button", nil) },
		ExplainExit: func(e shim.Exit, ready bool, console string) *vmm.Exit { return r.ClassifyExit(e, ready, console, p) },
	}
	return s.StartPolling(tell)
}

// Resets reads the event monitor's log, and ends a VM whose guest has reset. A reset while no daemon
// was running is ignored, because the guest has been running since.
type Resets struct {
	Path    string
	control Control
	Warn    func(msg string, args ...any)

	mu       sync.Mutex
	offset   int64 // read so far
	Reset    bool
	Panicked bool
}

const maxEventBytes = 1 << 20 // bytes that are read at a time

// SkipOldEvents moves the read offset to the end of the log.
func (r *Resets) SkipOldEvents() {
	if st, err := os.Stat(r.Path); err == nil {
		r.offset = st.Size()
	}
}

func (r *Resets) ShutDownIfReset(ctx context.Context) {
	r.mu.Lock()
	before := r.Reset
	r.readEvents()
	reset := r.Reset
	r.mu.Unlock()
	if !reset || before && ctx.Err() != nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, httpvm.Timeout)
	defer cancel()
	// The process may be exiting already. Otherwise the next poll tries again.
	if err := r.control.putAPI(ctx, "vmm.shutdown", nil); err != nil && !httpvm.IsNotListening(err) && !before {
		r.Warn("failed to end a VM whose guest has reset itself; trying again", "events", r.Path, "err", err)
	}
}

// readEvents processes new, complete events: JSON objects, each followed by an empty line. A
// truncated event is skipped.
func (r *Resets) readEvents() {
	f, err := os.Open(r.Path)
	if err != nil {
		return
	}
	defer f.Close()
	if st, err := f.Stat(); err != nil || st.Size() < r.offset {
		r.offset = 0 // truncated, where the file system has no holes
	}
	if r.offset, err = f.Seek(r.offset, unix.SEEK_DATA); err != nil {
		return // there is nothing new
	}
	b, err := io.ReadAll(io.LimitReader(f, maxEventBytes))
	if err != nil {
		return
	}
	for {
		event, rest, whole := bytes.Cut(b, []byte("\n\n"))
		if !whole {
			return
		}
		r.offset, b = r.offset+int64(len(b)-len(rest)), rest
		var e struct {
			Source string `json:"source"`
			Event  string `json:"event"`
		}
		if json.Unmarshal(event, &e) != nil {
			continue
		}
		switch e.Source + " " + e.Event {
		case "guest panic":
			r.Panicked = true
		case "vm rebooting":
			r.Reset = true
		}
	}
}

func (r *Resets) ClassifyExit(e shim.Exit, ready bool, console string, p driver.Dir) *vmm.Exit {
	r.mu.Lock()
	r.readEvents()
	reset, panicked := r.Reset, r.Panicked
	r.mu.Unlock()
	words := driver.LastLines(console, 3, 600)
	if text := driver.TailFile(filepath.Join(p.Run, driver.VmmLog), 3, 600); e.Code != 0 && text != "" {
		words = text + " / " + words
	}
	panicLine := driver.LineWith(console, "Kernel panic")
	switch {
	case panicked || reset && panicLine != "":
		return &vmm.Exit{Code: 1, Reason: driver.Panicked, Message: "the guest's kernel panicked: " + driver.LastLines(panicLine, 1, 300)}
	case reset:
		return &vmm.Exit{Reason: driver.Rebooted, Message: "the guest rebooted"}
	case e.Code != 0 && !ready:
		return &vmm.Exit{Code: int32(e.Code), Reason: driver.BootFailed, Message: fmt.Sprintf("cloud-hypervisor ended with exit code %d: %s", e.Code, words)}
	case e.Code != 0:
		return &vmm.Exit{Code: int32(e.Code), Reason: driver.Crashed, Message: fmt.Sprintf("cloud-hypervisor ended with exit code %d: %s", e.Code, words)}
	}
	return &vmm.Exit{Reason: driver.Exited, Message: "the guest powered off"}
}

// New returns the driver for an installed cloud-hypervisor.
func New(program string, log *slog.Logger) *Driver { return &Driver{program, log.Warn} }

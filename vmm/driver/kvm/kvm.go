// Package kvm decides whether VMs use the hardware virtualisation of this machine.
//
// # The model
//
// Opening /dev/kvm proves nothing, because some small cloud machines emulate it. Real guests then
// print one line and hang, and a hypervisor's fallback to emulation never triggers. A tiny guest
// works there too, but a thousand times slower. So the probe is a guest in long mode that counts
// down from 100,000:
//
//	native      0.06 ms
//	emulated    100 ms
//
// KVM is usable if one of 5 such rounds ends within 10 ms. Nested KVM on a busy machine needs the
// repetition: its first round can take 200 ms.
//
// # The process
//
// A call into a broken KVM may never return. So the guest runs in a separate process, which is
// killed after 5 s. The process is the current executable under another name, which this package's
// init detects. Every program that imports the package can therefore run a probe, including test
// binaries.
package kvm

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/shim/vmdir"
)

const (
	name         = "blixard-kvm-probe"
	device       = "/dev/kvm"
	probeTimeout = 5 * time.Second
	rounds       = 5
	fast         = 10 * time.Millisecond // the longest round that counts as usable KVM
)

// init turns this process into the probe, if runProbe has started it. The probe prints its result in nanoseconds.
func init() {
	if len(os.Args) == 0 || os.Args[0] != name {
		return
	}

	took, err := count()
	if err != nil {
		fmt.Fprint(os.Stderr, err)
		os.Exit(1)
	}
	fmt.Print(took.Nanoseconds())
	os.Exit(0)
}

// Use is the value of the --kvm flag.
type Use string

// The values of Use.
const (
	Auto Use = "auto" // where a probe finds it usable
	Yes  Use = "yes"  // without a probe
	No   Use = "no"
)

// Uses lists every choice.
func Uses() []Use { return []Use{Auto, Yes, No} }

// Result reports whether VMs use KVM.
type Result struct {
	Usable bool `json:"usable"`
	// Why is the reason, or the speed, as text.
	Why string `json:"why"`
	// Boot is the kernel's boot id for which the answer holds.
	Boot string `json:"boot"`
}

// cache is the file with the Result of a usable KVM.
const cache = "kvm.json"

// Probe returns whether VMs use KVM. An empty use means Auto. A probe takes at most 5 s. A usable KVM
// is recorded in dir until the next boot. Any other result may be due to a busy machine, so the caller
// should probe again later. An error means that KVM is required but unavailable.
func Probe(use Use, dir, boot string) (Result, error) {
	if use == No {
		return Result{Why: "turned off by --kvm no"}, nil
	}

	if err := unix.Faccessat(unix.AT_FDCWD, device, unix.R_OK|unix.W_OK, unix.AT_EACCESS); err != nil {
		why := fmt.Sprintf("can't open %s: %v", device, err)
		if use == Yes {
			return Result{}, fmt.Errorf("--kvm yes: %s", why)
		}
		return Result{Why: why}, nil
	}
	if use == Yes {
		return Result{Usable: true, Why: "not tested, because of --kvm yes"}, nil
	}

	if cached, ok := readCache(dir); ok && cached.Boot == boot {
		return cached, nil
	}

	result := runProbe()
	result.Boot = boot
	if result.Usable {
		// Without the file, the next start of the daemon probes again.
		_ = vmdir.WriteJSON(dir, cache, result)
	}
	return result, nil
}

// readCache returns the recorded result, and whether there is one for a usable KVM.
func readCache(dir string) (Result, bool) {
	const maxCacheBytes = 4096
	data, err := vmdir.ReadFile(filepath.Join(dir, cache), maxCacheBytes)
	if err != nil {
		return Result{}, false
	}

	var cached Result
	if err := json.Unmarshal(data, &cached); err != nil {
		return Result{}, false
	}
	return cached, cached.Usable
}

// runProbe runs the counting guest.
func runProbe() Result {
	ctx, cancel := context.WithTimeout(context.Background(), probeTimeout)
	defer cancel()

	var out, stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, "/proc/self/exe")
	cmd.Args = []string{name}
	cmd.Env = []string{}
	cmd.Stdout = &out
	cmd.Stderr = &stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	cmd.WaitDelay = probeTimeout

	err := cmd.Run()
	switch {
	case ctx.Err() != nil:
		return emulatedResult(fmt.Sprintf("did not end within %v", probeTimeout))
	case err != nil:
		return Result{Why: fmt.Sprintf("%s exists, but can't run a guest: %v: %s", device, err, stderr.Bytes())}
	}

	var nanoseconds int64
	if _, err := fmt.Sscan(out.String(), &nanoseconds); err != nil {
		return Result{Why: "the probe printed no result"}
	}
	took := time.Duration(nanoseconds)
	if took > fast {
		return emulatedResult(fmt.Sprintf("took %v", took.Round(time.Millisecond)))
	}
	return Result{Usable: true, Why: fmt.Sprintf("a loop of 100,000 iterations took %v", took)}
}

func emulatedResult(how string) Result {
	why := device + " exists, but seems to be emulated, because a loop of 100,000 iterations " + how
	return Result{Why: why + " ('serve --kvm yes' uses it anyway)"}
}

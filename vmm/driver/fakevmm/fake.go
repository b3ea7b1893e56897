package fakevmm

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/signal"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"
)

// The program names that select a fake hypervisor.
const (
	CloudHypervisor = "cloud-hypervisor"
	Firecracker     = "firecracker"
)

// CodeViolation is the exit code for an option or request that Blixard must not use.
const CodeViolation = 99

// The states of a guest that the APIs report.
const (
	stateNotStarted = "Not started" // only Firecracker
	stateRunning    = "Running"
	statePaused     = "Paused"
)

// versionOutputs has what each program prints for --version.
var versionOutputs = map[string]string{
	CloudHypervisor: "cloud-hypervisor v53.0\n",
	Firecracker:     "Firecracker v" + firecrackerVersion + "\n\n",
	Jailer:          "Jailer v" + firecrackerVersion + "\n\n",
}

const firecrackerVersion = "1.16.1"

// IsReexec reports whether this process was started under the name of a fake.
func IsReexec() bool {
	name := programName()
	return name == CloudHypervisor || name == Firecracker || name == Jailer
}

// isRunner reports whether a runner of microvm.nix has started the fake. A runner renames its process.
func isRunner() bool { return strings.HasPrefix(os.Args[0], "microvm@") }

func programName() string {
	if isRunner() {
		program, _ := os.Executable() // an unknown program is not a fake
		return filepath.Base(program)
	}
	return filepath.Base(os.Args[0])
}

// Main runs the fake that the program name selects, and does not return.
func Main() {
	f := &fake{vendor: programName(), started: make(chan int, 1)}
	f.calls = loadCalls()[f.vendor]

	// After "--", the option belongs to the program that the jailer executes.
	if os.Args[len(os.Args)-1] == "--version" && !slices.Contains(os.Args, "--") {
		fmt.Print(versionOutputs[f.vendor])
		os.Exit(0)
	}

	args := os.Args[1:]
	switch f.vendor {
	case Jailer:
		f.runJailer(args)
	case Firecracker:
		f.state = stateNotStarted
		f.setUpFirecracker(f.parseOptions(args))
	default:
		f.setUpCloud(f.parseOptions(args))
	}

	if f.created {
		f.started <- 0
	}
	f.serve()
}

// serve runs the guest and the API, and does not return.
func (f *fake) serve() {
	listener, err := net.Listen("unix", f.socket)
	if err != nil {
		fmt.Fprintf(os.Stderr, "Error creating API server: %v\n", err)
		os.Exit(1)
	}

	terminated := make(chan os.Signal, 1)
	signal.Notify(terminated, syscall.SIGTERM, syscall.SIGINT)
	go func() {
		<-terminated
		os.Exit(0)
	}()

	go f.runGuest()
	err = http.Serve(listener, http.HandlerFunc(f.handleRequest))
	fmt.Fprintln(os.Stderr, err)
	os.Exit(1)
}

type fake struct {
	vendor, socket string
	calls          map[string]call
	events         *os.File

	mu      sync.Mutex
	created bool // a machine was created
	machine machine
	started chan int // receives the tick to resume from, or 0 to boot
	ticks   int      // the guest's last tick
	taps    []*os.File
	drives  []*os.File
	state   string
	button  chan struct{}

	memory [memoryPages * pageBytes]byte
	// stateBeforeSend is the state that vm.info reports during an outgoing migration, and otherwise "".
	stateBeforeSend string

	pendingExit *int // the code from exitSoon, or nil
}

// machine is the VM's configuration, which a snapshot includes.
type machine struct {
	Cmdline   string
	MemoryMiB int
	Files     []string // files that must exist
	Drives    []drive
	Taps      map[string]string // by id
	Kernel    string
	Initramfs string
	// Whether the machine has a balloon and its statistics, and the balloon's size.
	Balloon, Statistics bool
	TakenMiB            int
}

type drive struct {
	Path     string `json:"path"`
	Serial   string `json:"serial"`
	ReadOnly bool   `json:"readonly"`
	Format   string `json:"image_type"`
}

// failViolation reports a misuse of the hypervisor, and exits with CodeViolation.
func (f *fake) failViolation(format string, args ...any) {
	fmt.Printf("fakevmm: VIOLATION: "+format+"\n", args...)
	os.Exit(CodeViolation)
}

var knownOptions = map[string][]string{
	CloudHypervisor: {
		"api-socket", "event-monitor", "log-file", "seccomp", "cpus", "memory", "serial", "console",
		"pvpanic", "kernel", "cmdline", "initramfs", "disk", "net", "fs", "balloon", "vsock", "watchdog", "platform",
	},
	Firecracker: {
		"id", "api-sock", "config-file", "log-path", "level", "start-time-us", "start-time-cpu-us", "parent-cpu-time-us", "enable-pci",
	},
}

// options has the values of each option on a command line, by its name without "--".
type options map[string][]string

// has reports whether an option is given, with or without values.
func (o options) has(name string) bool {
	_, isGiven := o[name]
	return isGiven
}

// parseOptions parses a command line. An unknown or repeated option is a violation.
func (f *fake) parseOptions(args []string) options {
	given := options{}
	current := ""
	for _, arg := range args {
		name, isOption := strings.CutPrefix(arg, "--")
		if !isOption {
			if current == "" {
				f.failViolation("%q stands before any option", arg)
			}
			given[current] = append(given[current], arg)
			continue
		}

		if given.has(name) {
			f.failViolation("--%s is given twice", name)
		}
		if !slices.Contains(knownOptions[f.vendor], name) {
			f.failViolation("--%s is not an option that Blixard uses", name)
		}
		current = name
		given[name] = []string{}
	}
	return given
}

// singleValue returns the value of an option. Any other number of values is a violation.
func (f *fake) singleValue(given options, name string) string {
	if len(given[name]) != 1 {
		f.failViolation("--%s has %d values", name, len(given[name]))
	}
	return given[name][0]
}

// createMachine checks the machine's files, and opens its drives and taps.
func (f *fake) createMachine(m machine) error {
	for _, path := range m.Files {
		if _, err := os.Stat(path); err != nil {
			return fmt.Errorf("open a file: %w", err)
		}
	}

	for _, drive := range m.Drives {
		access := os.O_RDWR
		if drive.ReadOnly {
			access = os.O_RDONLY
		}
		file, err := os.OpenFile(drive.Path, access, 0)
		if err != nil {
			return fmt.Errorf("open a drive: %w", err)
		}
		f.drives = append(f.drives, file)
	}

	for _, tap := range m.Taps {
		if err := f.openTap(tap); err != nil {
			return err
		}
	}

	f.machine = m
	f.created = true
	return nil
}

var macPattern = regexp.MustCompile(`\A[0-9a-f]{2}(:[0-9a-f]{2}){5}\z`)

// openTap opens an existing tap. The vendors do not document that a missing tap would be created.
func (f *fake) openTap(tap string) error {
	if _, err := net.InterfaceByName(tap); err != nil {
		return fmt.Errorf("open tap device %s: %w", tap, err)
	}

	file, err := os.OpenFile("/dev/net/tun", os.O_RDWR, 0)
	if err != nil {
		return err
	}

	request, err := unix.NewIfreq(tap)
	if err != nil {
		return err
	}
	request.SetUint16(unix.IFF_TAP | unix.IFF_NO_PI | unix.IFF_VNET_HDR)
	if err := unix.IoctlIfreq(int(file.Fd()), unix.TUNSETIFF, request); err != nil {
		return fmt.Errorf("open tap device %s: %w", tap, err)
	}

	f.taps = append(f.taps, file)
	return nil
}

func checkELF(path string) error {
	file, err := os.Open(path)
	if err != nil {
		return err
	}
	defer file.Close()

	const elfMagic = "\x7fELF"
	head := make([]byte, len(elfMagic))
	if _, err := io.ReadFull(file, head); err != nil || string(head) != elfMagic {
		return fmt.Errorf("kernel %s: Invalid Elf magic number", path)
	}
	return nil
}

// faultParam returns the value of fake.NAME=N on the guest's command line.
func (f *fake) faultParam(name string) (int, bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.machine.faultParam(name)
}

func (m machine) faultParam(name string) (int, bool) {
	for _, param := range strings.Fields(m.Cmdline) {
		if digits, ok := strings.CutPrefix(param, "fake."+name+"="); ok {
			number, _ := strconv.Atoi(digits)
			return number, true
		}
	}
	return 0, false
}

package fakevmm

import (
	"crypto/rand"
	"encoding/json"
	"fmt"
	"io"
	"math"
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
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/guest/testmarks"
	"github.com/blixard/blixard/vmm/guest/testparams"
)

// The program names that select a fake hypervisor.
const (
	CloudHypervisor = "cloud-hypervisor"
	Firecracker     = "firecracker"
)

// CodeViolation is the exit code for an option or request that Blixard must not use.
const CodeViolation = 99

// Called reports whether this process was started under the name of a fake.
func Called() bool {
	name := filepath.Base(os.Args[0])
	return name == CloudHypervisor || name == Firecracker || name == Jailer
}

// Main runs the fake that the program name selects, and does not return.
func Main() {
	f := &fake{vendor: filepath.Base(os.Args[0]), started: make(chan int, 1)}
	f.calls = loadCalls()[f.vendor]
	if os.Args[len(os.Args)-1] == "--version" && !slices.Contains(os.Args, "--") {
		fmt.Println(map[string]string{CloudHypervisor: "cloud-hypervisor v53.0", Firecracker: "Firecracker v1.16.1\n", Jailer: "Jailer v1.16.1\n"}[f.vendor])
		os.Exit(0)
	}
	if f.vendor == Jailer {
		f.runJailer(os.Args[1:])
	}
	options := f.parseOptions(os.Args[1:])
	if f.vendor == Firecracker {
		f.state = "Not started"
		f.setUpFirecracker(options)
	} else {
		f.setUpCloud(options)
	}
	if f.created {
		f.started <- 0
	}
	l, err := net.Listen("unix", f.socket)
	if err != nil {
		fmt.Fprintf(os.Stderr, "Error creating API server: %v\n", err)
		os.Exit(1)
	}
	term := make(chan os.Signal, 1)
	signal.Notify(term, syscall.SIGTERM, syscall.SIGINT)
	go func() {
		<-term
		os.Exit(0)
	}()
	go f.runGuest()
	fmt.Fprintln(os.Stderr, http.Serve(l, http.HandlerFunc(f.handleRequest)))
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
		"pvpanic", "kernel", "cmdline", "initramfs", "disk", "net", "fs", "balloon", "vsock",
	},
	Firecracker: {"id", "api-sock", "config-file", "log-path", "level", "start-time-us", "start-time-cpu-us", "parent-cpu-time-us"},
}

// parseOptions parses a command line. An unknown or repeated option is a violation.
func (f *fake) parseOptions(args []string) map[string][]string {
	all := map[string][]string{}
	name := ""
	for _, a := range args {
		if n, is := strings.CutPrefix(a, "--"); is {
			if _, twice := all[n]; twice {
				f.failViolation("--%s is given twice", n)
			}
			ok := false
			for _, k := range knownOptions[f.vendor] {
				ok = ok || k == n
			}
			if !ok {
				f.failViolation("--%s is not an option that Blixard uses", n)
			}
			name = n
			all[n] = []string{}
			continue
		}
		if name == "" {
			f.failViolation("%q stands before any option", a)
		}
		all[name] = append(all[name], a)
	}
	return all
}

func (f *fake) singleValue(options map[string][]string, name string) string {
	if len(options[name]) != 1 {
		f.failViolation("--%s has %d values", name, len(options[name]))
	}
	return options[name][0]
}

var identifier = regexp.MustCompile(`\A[A-Za-z0-9-]{1,64}\z`)

// setUpFirecracker creates the machine from Firecracker's configuration file.
func (f *fake) setUpFirecracker(options map[string][]string) {
	if id := f.singleValue(options, "id"); !identifier.MatchString(id) {
		f.failViolation("--id %s", id)
	}
	f.checkJail(options)
	f.socket = f.singleValue(options, "api-sock")
	if _, there := options["config-file"]; !there {
		return // a snapshot will be loaded
	}
	fail := func(err error) {
		log, _ := os.OpenFile(f.singleValue(options, "log-path"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
		fmt.Fprintf(log, "Configuration for VMM from one single json failed: %v\n", err)
		os.Exit(152)
	}
	b, err := os.ReadFile(f.singleValue(options, "config-file"))
	if err != nil {
		fail(err)
	}
	if err := f.calls["config-file"].checkBody(b); err != nil {
		f.failViolation("the configuration file: %v", err)
	}
	var c struct {
		Boot struct {
			Kernel string `json:"kernel_image_path"`
			Initrd string `json:"initrd_path"`
			Args   string `json:"boot_args"`
		} `json:"boot-source"`
		Machine struct {
			Vcpus  int `json:"vcpu_count"`
			Memory int `json:"mem_size_mib"`
		} `json:"machine-config"`
		Drives []struct {
			ID       string `json:"drive_id"`
			Path     string `json:"path_on_host"`
			ReadOnly bool   `json:"is_read_only"`
		} `json:"drives"`
		Nics []struct {
			ID  string `json:"iface_id"`
			Tap string `json:"host_dev_name"`
			Mac string `json:"guest_mac"`
		} `json:"network-interfaces"`
		Balloon *struct {
			Statistics int `json:"stats_polling_interval_s"`
		} `json:"balloon"`
	}
	if err := json.Unmarshal(b, &c); err != nil {
		fail(err)
	}
	if c.Machine.Vcpus < 1 || c.Machine.Vcpus > 32 || c.Machine.Memory < 1 {
		fail(fmt.Errorf("machine %+v", c.Machine))
	}
	m := machine{Cmdline: c.Boot.Args, MemoryMiB: c.Machine.Memory, Taps: map[string]string{}, Balloon: c.Balloon != nil}
	m.Statistics = m.Balloon && c.Balloon.Statistics > 0
	for _, d := range c.Drives {
		if regexp.MustCompile(`[^A-Za-z0-9_]`).MatchString(d.ID) {
			f.failViolation("drive_id %q", d.ID)
		}
		m.Drives = append(m.Drives, drive{Path: d.Path, ReadOnly: d.ReadOnly})
	}
	for _, n := range c.Nics {
		if !regexp.MustCompile(`\A[A-Za-z0-9_]+\z`).MatchString(n.ID) || !macPattern.MatchString(n.Mac) {
			f.failViolation("network interface %+v", n)
		}
		m.Taps[n.ID] = n.Tap
	}
	if err := checkELF(c.Boot.Kernel); err != nil {
		fail(err)
	}
	if c.Boot.Initrd != "" {
		if _, err := os.Stat(c.Boot.Initrd); err != nil {
			fail(err)
		}
	}
	if !strings.Contains(" "+m.Cmdline+" ", " reboot=k ") {
		f.failViolation("without reboot=k no guest of Firecracker ends it")
	}
	if err := f.createMachine(m); err != nil {
		fail(err)
	}
}

// createMachine checks the machine's files, and opens its drives and taps.
func (f *fake) createMachine(m machine) error {
	for _, path := range m.Files {
		if _, err := os.Stat(path); err != nil {
			return fmt.Errorf("open a file: %w", err)
		}
	}
	for _, d := range m.Drives {
		how := os.O_RDWR
		if d.ReadOnly {
			how = os.O_RDONLY
		}
		file, err := os.OpenFile(d.Path, how, 0)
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

// setUpCloud creates the machine from cloud-hypervisor's command line.
func (f *fake) setUpCloud(options map[string][]string) {
	path := func(name string) string {
		p, ok := strings.CutPrefix(f.singleValue(options, name), "path=")
		if !ok {
			f.failViolation("--%s has no path", name)
		}
		return p
	}
	exact := func(name, pattern string) {
		if v := f.singleValue(options, name); !regexp.MustCompile(`\A(?:` + pattern + `)\z`).MatchString(v) {
			f.failViolation("--%s %q", name, v)
		}
	}
	f.socket = path("api-socket")
	exact("seccomp", "true")
	if _, there := options["kernel"]; !there {
		for _, name := range []string{"cpus", "memory", "serial", "console", "pvpanic", "cmdline", "initramfs", "disk", "net", "fs", "balloon", "vsock"} {
			if _, there := options[name]; there {
				f.failViolation("--%s is given, and no kernel", name)
			}
		}
		f.openEventLog(path("event-monitor"), nil)
		return // a snapshot will be loaded
	}
	exact("cpus", `boot=[1-9][0-9]*`)
	shared := ""
	if len(options["fs"]) > 0 {
		shared = ",shared=on" // virtiofsd needs shared memory
	}
	exact("memory", `size=[1-9][0-9]*M`+shared)
	for _, s := range options["fs"] {
		if !regexp.MustCompile(`\Atag=[A-Za-z0-9_-]{1,36},socket=([^,"]+|"[^"]+"),num_queues=1,queue_size=1024\z`).MatchString(s) {
			f.failViolation("--fs %q", s)
		}
	}
	balloon := len(options["balloon"]) > 0
	if balloon {
		exact("balloon", `size=0,deflate_on_oom=on`)
	}
	exact("vsock", `cid=3,socket=([^,"]+|"[^"]+")`)
	exact("serial", "tty")
	exact("console", "off")
	if v, there := options["pvpanic"]; !there || len(v) != 0 {
		f.failViolation("--pvpanic %v", v)
	}
	// The daemon erases the original of the kernel arguments.
	m := machine{
		Cmdline: strings.Clone(f.singleValue(options, "cmdline")), Kernel: f.singleValue(options, "kernel"), Taps: map[string]string{}, Balloon: balloon,
	}
	fmt.Sscanf(f.singleValue(options, "memory"), "size=%dM", &m.MemoryMiB)
	if i := options["initramfs"]; len(i) > 0 {
		m.Initramfs = i[0]
		m.Files = append(m.Files, i...)
	}
	for _, d := range options["disk"] {
		w := regexp.MustCompile(`\Apath=([^,"]+|"[^"]+"),image_type=(raw|qcow2),serial=([a-z0-9-]{1,20})(,readonly=on)?` +
			`(?:,bw_size=\d+,bw_refill_time=\d+)?(?:,ops_size=\d+,ops_refill_time=\d+)?\z`).FindStringSubmatch(d)
		if w == nil {
			f.failViolation("--disk %q", d)
		}
		m.Drives = append(m.Drives, drive{Path: strings.Trim(w[1], `"`), Format: w[2], Serial: w[3], ReadOnly: w[4] != ""})
	}
	for i, n := range options["net"] {
		w := regexp.MustCompile(`\Atap=([A-Za-z0-9]{1,15}),mac=(.*)\z`).FindStringSubmatch(n)
		if w == nil || !macPattern.MatchString(w[2]) {
			f.failViolation("--net %q", n)
		}
		m.Taps[fmt.Sprintf("_net%d", i)] = w[1]
	}
	err := checkELF(m.Kernel)
	if err == nil {
		err = f.createMachine(m)
	}
	f.openEventLog(path("event-monitor"), err)
}

// openEventLog opens the event monitor's file. If err is set or opening fails, the fake exits.
func (f *fake) openEventLog(path string, err error) {
	if err == nil {
		f.events, err = os.OpenFile(path, os.O_CREATE|os.O_WRONLY, 0o600)
	}
	if err != nil {
		fmt.Fprintf(os.Stderr, "Error booting VM: %v\n", err)
		os.Exit(1)
	}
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
	r, err := unix.NewIfreq(tap)
	if err != nil {
		return err
	}
	r.SetUint16(unix.IFF_TAP | unix.IFF_NO_PI | unix.IFF_VNET_HDR)
	if err := unix.IoctlIfreq(int(file.Fd()), unix.TUNSETIFF, r); err != nil {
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
	head := make([]byte, 4)
	if _, err := io.ReadFull(file, head); err != nil || string(head) != "\x7fELF" {
		return fmt.Errorf("kernel %s: Invalid Elf magic number", path)
	}
	return nil
}

// writeEvent logs an event like the event monitor: indented JSON and a blank line.
func (f *fake) writeEvent(source, event string) {
	if f.events == nil {
		return
	}
	b, _ := json.MarshalIndent(map[string]any{
		"timestamp": map[string]int{"secs": 1, "nanos": 2}, "source": source, "event": event, "properties": nil,
	}, "", "  ")
	f.events.Write(append(b, "\n\n"...))
}

// faultParam returns the value of fake.NAME=N on the guest's command line.
func (f *fake) faultParam(name string) (int, bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.machine.faultParam(name)
}

func (m machine) faultParam(name string) (int, bool) {
	for _, w := range strings.Fields(m.Cmdline) {
		if v, ok := strings.CutPrefix(w, "fake."+name+"="); ok {
			n, _ := strconv.Atoi(v)
			return n, true
		}
	}
	return 0, false
}

// runGuest simulates the guest, including its reboots.
func (f *fake) runGuest() {
	ticks := <-f.started
	if ticks == 0 {
		if code, early := f.faultParam("early"); early {
			fmt.Fprintln(os.Stderr, "fake: it ends before its guest is up")
			os.Exit(code)
		}
		time.Sleep(100 * time.Millisecond)
	}
	for ; ; ticks = 0 {
		f.mu.Lock()
		f.button = make(chan struct{}, 1)
		f.ticks = ticks
		if ticks == 0 {
			f.state = "Running"
		}
		p, err := testparams.Parse(f.machine.Cmdline)
		f.mu.Unlock()
		if err != nil {
			fmt.Printf("blixard-guest: %v\n", err)
		}
		if ticks == 0 {
			f.writeEvent("vm", "booted")
		}
		if ticks > 0 || f.bootGuest(p) {
			f.tickUntilShutdown(p)
		}
		if f.vendor == Firecracker {
			f.writeEvent("vm", "shutdown")
			os.Exit(0) // Firecracker exits on a reset
		}
		f.writeEvent("vm", "rebooting")
		f.writeEvent("vm", "rebooted")
	}
}

// bootGuest prints the guest's boot output, and returns false if the guest resets right away.
func (f *fake) bootGuest(p testparams.Params) bool {
	time.Sleep(50 * time.Millisecond)
	for _, n := range p.Nets.List() {
		fmt.Printf("blixard-guest: net %s %s\n", n.Device, n.Addr)
	}
	f.writeMarks(p)
	fmt.Printf("blixard-guest: up name=%s uid=%s attempt=%d\n", p.Name, p.UID, p.Attempt)
	if code, ends := f.faultParam("exit"); ends {
		time.Sleep(300 * time.Millisecond)
		os.Exit(code)
	}
	switch p.Behave.Kind {
	case testparams.Exit:
		f.powerOff()
		return false
	case testparams.Panic:
		fmt.Println("Kernel panic - not syncing: as it was told")
		f.writeEvent("guest", "panic")
		return false
	case testparams.Reboot:
		return false
	}
	return true
}

// writeMarks appends a mark to each disk in blixard.note. In a qcow2 file, it uses an offset beyond
// the data of any test image.
func (f *fake) writeMarks(p testparams.Params) {
	for _, serial := range strings.FieldsFunc(p.Note, func(r rune) bool { return r == ',' }) {
		i := slices.IndexFunc(f.machine.Drives, func(d drive) bool { return d.Serial == serial })
		if p.Disks != "" { // Firecracker has no serials
			i = slices.Index(strings.Split(p.Disks, ","), serial)
		}
		if i < 0 {
			fmt.Printf("blixard-guest: error: disk %s: not found\n", serial)
			continue
		}
		mark := fmt.Sprintf("%d-%s", p.Attempt, rand.Text()[:6])
		at := int64(testmarks.Offset)
		if f.machine.Drives[i].ReadOnly {
			mark = ""
		}
		if f.machine.Drives[i].Format == "qcow2" {
			at = 1 << 30
		}
		all, err := testmarks.Append(f.drives[i], at, mark)
		if err != nil {
			fmt.Printf("blixard-guest: error: disk %s: %v\n", serial, err)
			continue
		}
		fmt.Printf("blixard-guest: disk %s has the marks %s\n", serial, strings.Join(all, " "))
	}
}

// tickUntilShutdown prints ticks while the guest is not paused, until it shuts down.
func (f *fake) tickUntilShutdown(p testparams.Params) {
	button := "power button"
	if f.vendor == Firecracker {
		button = "ctrl-alt-del"
	}
	for {
		select {
		case <-f.button:
			if p.Behave.Kind == testparams.Deaf {
				fmt.Printf("blixard-guest: %s, ignored\n", button)
				continue
			}
			fmt.Printf("blixard-guest: %s, shutting down\n", button)
			f.powerOff()
			return
		case <-time.After(p.Tick):
		}
		f.mu.Lock()
		if f.state == "Running" {
			f.ticks++
			fmt.Printf("tick %d \n", f.ticks)
		}
		f.mu.Unlock()
	}
}

// powerOff ends cloud-hypervisor. Under Firecracker it returns, because the guest resets instead.
func (f *fake) powerOff() {
	if f.vendor == CloudHypervisor {
		f.writeEvent("vm", "shutdown")
		os.Exit(0)
	}
}

func (f *fake) handleRequest(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	name := r.Method + " " + r.URL.Path
	c, ok := f.calls[name]
	if !ok {
		f.failViolation("%s: %v", name, errUnknown)
	}
	if err := c.checkBody(body); err != nil {
		f.failViolation("%s: %v", name, err)
	}
	if _, mute := f.faultParam("mute"); mute {
		select {}
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	refused := ""
	switch name {
	case "GET /":
		json.NewEncoder(w).Encode(map[string]string{"app_name": "Firecracker", "id": "vm", "state": f.state, "vmm_version": "1.16.1"})
		return
	case "GET /api/v1/vm.info":
		if !f.created {
			refused = "The VM is not created"
			break
		}
		json.NewEncoder(w).Encode(map[string]any{
			"config": map[string]any{"payload": map[string]any{}}, "state": f.state, "memory_actual_size": (f.machine.MemoryMiB - f.machine.TakenMiB) << 20,
		})
		return
	case "PATCH /balloon":
		refused = f.resizeBalloon(body)
	case "PUT /api/v1/vm.resize":
		refused = f.resizeBalloon(body)
	case "GET /balloon/statistics":
		if taken := f.machine.TakenMiB; f.machine.Statistics {
			json.NewEncoder(w).Encode(map[string]int{"target_pages": taken << 8, "actual_pages": taken << 8, "target_mib": taken, "actual_mib": taken})
			return
		}
		refused = "Statistics for the balloon device are not enabled."
	case "PATCH /vm":
		refused = f.setState(map[bool]string{true: "Paused", false: "Running"}[strings.Contains(string(body), "Paused")])
	case "PUT /api/v1/vm.pause":
		refused = f.setState("Paused")
	case "PUT /api/v1/vm.resume":
		refused = f.setState("Running")
	case "PUT /actions", "PUT /api/v1/vm.power-button":
		// The answer goes first, because the fake guest ends this process at once.
		w.WriteHeader(http.StatusNoContent)
		_ = http.NewResponseController(w).Flush() // fails only if the client has left
		select {
		case f.button <- struct{}{}:
		default:
		}
		return
	case "GET /api/v1/vm.counters":
		// The guest writes one block per tick.
		all := map[string]map[string]uint64{"_net0": {"tx_bytes": 1}}
		for i := range f.machine.Drives {
			all[fmt.Sprintf("_disk%d", i)] = map[string]uint64{
				"read_bytes": 512, "write_bytes": 512 * uint64(f.ticks), "read_ops": 1, "write_ops": uint64(f.ticks),
				"write_latency_min": math.MaxUint64, // some releases report this before the first write
			}
		}
		json.NewEncoder(w).Encode(all)
		return
	case "PUT /snapshot/create", "PUT /api/v1/vm.snapshot":
		refused = f.saveSnapshot(body)
	case "PUT /snapshot/load", "PUT /api/v1/vm.restore":
		if refused = f.loadSnapshot(body); refused != "" && f.vendor == Firecracker && f.state == "Not started" {
			defer f.exitSoon(1) // a failed load leaves Firecracker in an undefined state
		}
	case "PUT /api/v1/vmm.shutdown":
		defer f.exitSoon(0)
	}
	switch {
	case refused == "":
		w.WriteHeader(http.StatusNoContent)
	case f.vendor == Firecracker:
		w.WriteHeader(http.StatusBadRequest)
		json.NewEncoder(w).Encode(map[string]string{"fault_message": refused})
	default:
		w.WriteHeader(http.StatusInternalServerError)
		json.NewEncoder(w).Encode([]string{"Error from API", refused})
	}
}

// exitSoon exits after the current response has been sent.
func (f *fake) exitSoon(code int) {
	time.AfterFunc(20*time.Millisecond, func() { os.Exit(code) })
}

// resizeBalloon resizes the balloon at once, unless fake.greedy=1 is set. The result is an error
// message, or "".
func (f *fake) resizeBalloon(body []byte) string {
	var to struct {
		MiB   int `json:"amount_mib"`
		Bytes int `json:"desired_balloon"`
	}
	_ = json.Unmarshal(body, &to) // already validated
	to.MiB += to.Bytes >> 20
	switch _, greedy := f.machine.faultParam("greedy"); {
	case !f.machine.Balloon:
		return "There is no balloon device"
	case to.MiB >= f.machine.MemoryMiB:
		return "The balloon is larger than the guest"
	case !greedy:
		f.machine.TakenMiB = to.MiB
	}
	return ""
}

// setState pauses or resumes the guest. The result is an error message, or "".
func (f *fake) setState(to string) string {
	from := map[string]string{"Paused": "Running", "Running": "Paused"}[to]
	if f.state != from {
		return fmt.Sprintf("InvalidStateTransition(%s, %s)", f.state, to)
	}
	f.state = to
	return ""
}

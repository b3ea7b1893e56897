package fakevmm

import (
	"encoding/json"
	"fmt"
	"os"
	"regexp"
	"strings"
)

// pathPattern matches a path in the value of an option, with or without quotes.
const pathPattern = `([^,"]+|"[^"]+")`

// The values of cloud-hypervisor's options for devices.
var (
	sharePattern = regexp.MustCompile(`\Atag=[A-Za-z0-9_-]{1,36},socket=` + pathPattern + `,num_queues=1,queue_size=1024\z`)
	netPattern   = regexp.MustCompile(`\Atap=([A-Za-z0-9]{1,15}),mac=(.*)\z`)
	diskPattern  = regexp.MustCompile(`\Apath=` + pathPattern + `,image_type=(raw),serial=([a-z0-9-]{1,20})(,readonly=on)?` +
		`(?:,bw_size=\d+,bw_refill_time=\d+)?(?:,ops_size=\d+,ops_refill_time=\d+)?\z`)
)

// machineOptions are the options of cloud-hypervisor that require a kernel.
var machineOptions = []string{
	"cpus", "memory", "serial", "console", "pvpanic", "cmdline", "initramfs", "disk", "net", "fs", "balloon", "vsock",
}

// setUpCloud creates the machine from cloud-hypervisor's command line. Without a kernel, a snapshot will be loaded.
func (f *fake) setUpCloud(given options) {
	f.socket = strings.TrimPrefix(f.singleValue(given, "api-socket"), "path=")
	f.requireValue(given, "seccomp", "true")
	eventLog := f.pathValue(given, "event-monitor")

	if given.has("kernel") {
		if !isRunner() { // microvm.nix chooses the machine
			f.checkMachineOptions(given)
		}
		if !given.has("pvpanic") || len(given["pvpanic"]) != 0 {
			f.failViolation("--pvpanic %v", given["pvpanic"])
		}
		vm := f.cloudMachine(given)
		if err := checkELF(vm.Kernel); err != nil {
			failBoot(err)
		}
		if err := f.createMachine(vm); err != nil {
			failBoot(err)
		}
	} else {
		for _, name := range machineOptions {
			if given.has(name) {
				f.failViolation("--%s is given, and no kernel", name)
			}
		}
	}

	events, err := os.OpenFile(eventLog, os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		failBoot(err)
	}
	f.events = events
}

// failBoot exits like a cloud-hypervisor that can't start its guest.
func failBoot(err error) {
	fmt.Fprintf(os.Stderr, "Error booting VM: %v\n", err)
	os.Exit(1)
}

// pathValue returns the path of an option whose value is path=PATH.
func (f *fake) pathValue(given options, name string) string {
	path, ok := strings.CutPrefix(f.singleValue(given, name), "path=")
	if !ok {
		f.failViolation("--%s has no path", name)
	}
	return path
}

// requireValue checks that a regular expression matches the whole value of an option.
func (f *fake) requireValue(given options, name, pattern string) {
	whole := regexp.MustCompile(`\A(?:` + pattern + `)\z`)
	if value := f.singleValue(given, name); !whole.MatchString(value) {
		f.failViolation("--%s %q", name, value)
	}
}

// checkMachineOptions checks the options of a machine, except for its disks and interfaces.
func (f *fake) checkMachineOptions(given options) {
	f.requireValue(given, "cpus", `boot=[1-9][0-9]*`)

	memory := `size=[1-9][0-9]*M`
	if len(given["fs"]) > 0 {
		memory += ",shared=on" // virtiofsd needs shared memory
	}
	f.requireValue(given, "memory", memory)
	for _, share := range given["fs"] {
		if !sharePattern.MatchString(share) {
			f.failViolation("--fs %q", share)
		}
	}

	if len(given["balloon"]) > 0 {
		f.requireValue(given, "balloon", `size=0,deflate_on_oom=on,free_page_reporting=on`)
	}
	f.requireValue(given, "vsock", `cid=3,socket=`+pathPattern)
	f.requireValue(given, "serial", "tty")
	f.requireValue(given, "console", "off")
}

// cloudMachine converts a command line. An invalid disk or interface is a violation.
func (f *fake) cloudMachine(given options) machine {
	vm := machine{
		Cmdline: strings.Clone(f.singleValue(given, "cmdline")), // the daemon erases the original
		Kernel:  f.singleValue(given, "kernel"),
		Taps:    map[string]string{},
		Balloon: len(given["balloon"]) > 0,
	}
	_, _ = fmt.Sscanf(optionOf(f.singleValue(given, "memory"), "size"), "%dM", &vm.MemoryMiB) // already validated
	if paths := given["initramfs"]; len(paths) > 0 {
		vm.Initramfs = paths[0]
		vm.Files = append(vm.Files, paths...)
	}

	for _, value := range given["disk"] {
		if isRunner() {
			vm.Drives = append(vm.Drives, runnerDrive(value))
			continue
		}
		match := diskPattern.FindStringSubmatch(value)
		if match == nil {
			f.failViolation("--disk %q", value)
		}
		vm.Drives = append(vm.Drives, drive{
			Path:     strings.Trim(match[1], `"`),
			Format:   match[2],
			Serial:   match[3],
			ReadOnly: match[4] != "",
		})
	}

	for i, value := range given["net"] {
		match := netPattern.FindStringSubmatch(value)
		if match == nil || !macPattern.MatchString(match[2]) {
			f.failViolation("--net %q", value)
		}
		vm.Taps[fmt.Sprintf("_net%d", i)] = match[1]
	}
	return vm
}

// runnerDrive converts a value of --disk in which microvm.nix has sorted the options.
func runnerDrive(value string) drive {
	return drive{Path: optionOf(value, "path"), Serial: optionOf(value, "serial"), ReadOnly: optionOf(value, "readonly") == "on"}
}

// optionOf returns the value of a key in a list such as a=1,b=2, or "".
func optionOf(list, key string) string {
	for option := range strings.SplitSeq(list, ",") {
		if value, found := strings.CutPrefix(option, key+"="); found {
			return value
		}
	}
	return ""
}

// writeEvent logs an event like the event monitor: indented JSON and a blank line. Firecracker has no such log.
func (f *fake) writeEvent(source, event string) {
	if f.events == nil {
		return
	}

	entry := map[string]any{
		"timestamp":  map[string]int{"secs": 1, "nanos": 2},
		"source":     source,
		"event":      event,
		"properties": nil,
	}
	text, _ := json.MarshalIndent(entry, "", "  ") // these types cannot fail
	if _, err := f.events.Write(append(text, "\n\n"...)); err != nil {
		fmt.Fprintf(os.Stderr, "fakevmm: write an event: %v\n", err)
	}
}

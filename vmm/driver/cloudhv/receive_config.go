package cloudhv

import (
	"encoding/json"
	jsonv2 "encoding/json/v2"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/durable"
)

// The target of a migration opens whatever the configuration in the stream names. That comes from another host, which has
// other paths and is not trusted. So the target host inserts its own, from the arguments that would boot the VM here.

// hostFilesName is the file with the hostFiles of a hypervisor that waits for a guest, in the run directory.
const hostFilesName = "incoming.json"

// hostFiles is all that a machine uses of its host.
type hostFiles struct {
	Kernel    string     `json:"kernel"`
	Initramfs string     `json:"initramfs,omitempty"`
	Disks     []hostDisk `json:"disks,omitempty"`
	Taps      []string   `json:"taps,omitempty"`
	Vsock     string     `json:"vsock,omitempty"`
	// CPUs and Memory are the values of those options, such as "boot=2".
	CPUs   string `json:"cpus"`
	Memory string `json:"memory"`
}

type hostDisk struct {
	Path     string `json:"path"`
	ReadOnly bool   `json:"readOnly,omitempty"`
	// Limits are the token buckets of the disk, by their names in the hypervisor's API.
	Limits map[string]tokenBucket `json:"limits,omitempty"`
}

type tokenBucket struct {
	Size     uint64 `json:"size"`
	RefillMs uint64 `json:"refill_time"`
}

func parseHostDisk(value string) hostDisk {
	disk := hostDisk{Path: fieldOf(value, "path"), ReadOnly: fieldOf(value, "readonly") == "on", Limits: map[string]tokenBucket{}}
	for name, prefix := range map[string]string{"bandwidth": "bw", "ops": "ops"} {
		if size := numberOf(value, prefix+"_size"); size > 0 {
			disk.Limits[name] = tokenBucket{Size: size, RefillMs: numberOf(value, prefix+"_refill_time")}
		}
	}
	return disk
}

// ExpectGuest lets the monitor load one guest into a cloud-hypervisor that starts without a machine. args are those with
// which it would boot that guest.
func ExpectGuest(dir driver.Dir, args []string) error {
	text, _ := json.Marshal(parseHostFiles(args)) // these types cannot fail
	if err := durable.WriteFile(filepath.Join(dir.Run, hostFilesName), text, 0o600); err != nil {
		return fmt.Errorf("record the files of the arriving guest: %w", err)
	}
	return nil
}

// takeHostFiles returns what ExpectGuest has recorded, once. After a second stream, nobody could tell which of the two
// the hypervisor has.
func takeHostFiles(dir driver.Dir) (own hostFiles, _ error) {
	path := filepath.Join(dir.Run, hostFilesName)
	text, err := os.ReadFile(path)
	if errors.Is(err, os.ErrNotExist) {
		return own, errors.New("an earlier attempt of this move has reached the hypervisor")
	}
	if err != nil {
		return own, err
	}
	if err := json.Unmarshal(text, &own); err != nil {
		return own, fmt.Errorf("%s: %w", path, err)
	}
	return own, os.Remove(path)
}

func parseHostFiles(args []string) (own hostFiles) {
	option := ""
	for _, arg := range args {
		if strings.HasPrefix(arg, "--") {
			option = arg
			continue
		}

		switch option {
		case "--kernel":
			own.Kernel = arg
		case "--initramfs":
			own.Initramfs = arg
		case "--disk":
			own.Disks = append(own.Disks, parseHostDisk(arg))
		case "--net":
			own.Taps = append(own.Taps, fieldOf(arg, "tap"))
		case "--cpus":
			own.CPUs = arg
		case "--memory":
			own.Memory = arg
		case "--vsock":
			own.Vsock = fieldOf(arg, "socket")
		}
	}
	return own
}

// optionField matches one key=value in the value of an option: see quoteOption.
var optionField = regexp.MustCompile(`(\w+)=("[^"]*"|[^,]*)`)

// fieldOf returns the value of a key in the value of an option, or "".
func fieldOf(value, key string) string {
	for _, match := range optionField.FindAllStringSubmatch(value, -1) {
		if match[1] == key {
			return strings.Trim(match[2], `"`)
		}
	}
	return ""
}

// numberOf is fieldOf for a number, which may end in K, M or G. It returns 0 for anything else.
func numberOf(value, key string) uint64 {
	field := fieldOf(value, key)
	digits := strings.TrimRight(field, "KMG")
	number, _ := strconv.ParseUint(digits, 10, 64)
	shift := map[string]int{"K": 10, "M": 20, "G": 30}[field[len(digits):]]
	return number << shift
}

// adaptConfig returns the payload of a commandConfig for this host.
func (own hostFiles) adaptConfig(payload []byte) ([]byte, error) {
	var whole object
	if err := json.Unmarshal(payload, &whole); err != nil {
		return nil, fmt.Errorf("the guest's configuration: %w", err)
	}
	if err := whole.changeChild("vm_config", own.adaptMachine); err != nil {
		return nil, fmt.Errorf("the guest's configuration does not suit this host: %w", err)
	}
	whole.remove("memory_mode") // in the default mode, all memory is in the stream
	return json.Marshal(whole)
}

// stringFields has the parts that an arriving machine may have, each with those of its fields that may hold strings. Any part may
// also have the strings "id" and "iommu".
//
// A file, a socket or an address is a string, and new versions of cloud-hypervisor add more of them, such as a console on a
// TCP port in version 55. So a field is listed only if adaptMachine replaces it, or if it names nothing on the host.
var stringFields = map[string][]string{
	"balloon":           nil,
	"console":           {"mode"},
	"cpus":              {"core_scheduling", "profile"},
	"debug_console":     {"mode"},
	"disks":             {"image_type", "lock_granularity", "path", "rate_limit_group", "serial"},
	"iommu":             nil,
	"memory":            {"hotplug_method"},
	"net":               {"mac", "tap", "vhost_mode"},
	"numa":              nil,
	"payload":           {"cmdline", "initramfs", "kernel"},
	"pci_segments":      nil,
	"pvpanic":           nil,
	"rate_limit_groups": nil,
	"rng":               {"src"},
	"rtc":               nil,
	"serial":            {"mode"},
	"vsock":             {"socket", "socket_type"},
	"watchdog":          nil,
	"platform": {
		"chassis_asset_tag", "oem_strings", "system_family", "system_manufacturer", "system_product_name",
		"system_serial_number", "system_sku_number", "system_uuid", "system_version",
	},
}

// adaptMachine replaces each part of a machine that reaches the host, and rejects any part or string that it does not know.
func (own hostFiles) adaptMachine(machine object) error {
	if err := errors.Join(own.adaptDisks(machine), own.adaptNICs(machine)); err != nil {
		return err
	}

	for _, name := range slices.Sorted(maps.Keys(machine)) {
		if isUnset(machine[name]) {
			continue
		}

		var err error
		switch name {
		case "payload":
			err = machine.changeChild(name, own.adaptPayload)
		case "vsock":
			err = machine.changeChild(name, own.adaptVsock)
		case "rng":
			err = machine.updateChild(name, map[string]string{"src": "/dev/urandom"})
		case "memory":
			err = machine.changeChild(name, own.adaptMemory)
		case "cpus":
			err = machine.changeChild(name, own.checkCPUs)
		}
		if err != nil {
			return err
		}
		if err := rejectUnknownStrings(machine, name); err != nil {
			return err
		}
	}
	return nil
}

// rejectUnknownStrings returns an error if stringFields lacks a part of a machine, or a string in it.
func rejectUnknownStrings(machine object, part string) error {
	known, isKnownPart := stringFields[part]
	if !isKnownPart {
		return unsupportedError(part)
	}

	// Version 2 of the package rejects duplicate names, with which a string could hide from this check.
	var value any
	if err := jsonv2.Unmarshal(machine[part], &value); err != nil {
		return fmt.Errorf("%s: %w", part, err)
	}
	for _, path := range findStrings(part, value) {
		field := strings.TrimPrefix(path, part+".")
		if field != "id" && field != "iommu" && !slices.Contains(known, field) {
			return unsupportedError(path)
		}
	}
	return nil
}

// findStrings returns the path of each string in a decoded JSON value, such as "serial.tcp.address". A path has no list indexes.
func findStrings(path string, value any) (paths []string) {
	switch value := value.(type) {
	case string:
		return []string{path}
	case []any:
		for _, item := range value {
			paths = append(paths, findStrings(path, item)...)
		}
	case map[string]any:
		for _, name := range slices.Sorted(maps.Keys(value)) {
			// Each string has a copy of its path, so a long one could exhaust the memory. No known path is cut.
			child := fmt.Sprintf("%.60s.%.60s", path, name)
			paths = append(paths, findStrings(child, value[name])...)
		}
	}
	return paths
}

func unsupportedError(name string) error {
	return fmt.Errorf("%.40q is not supported in a live move", name)
}

func isUnset(value json.RawMessage) bool {
	return slices.Contains([]string{"", "null", "false", "[]"}, string(value))
}

// rejectField returns an error if an object has the field name.
func rejectField(o object, name string) error {
	if !isUnset(o[name]) {
		return unsupportedError(name)
	}
	return nil
}

// checkCPUs refuses other vCPUs than those of a boot on this host.
func (own hostFiles) checkCPUs(cpus object) error {
	boot := numberOf(own.CPUs, "boot")
	err := errors.Join(cpus.wantNumber("boot_vcpus", boot), cpus.wantNumber("max_vcpus", max(boot, numberOf(own.CPUs, "max"))))
	if fieldOf(own.CPUs, "affinity") == "" {
		err = errors.Join(err, rejectField(cpus, "affinity"))
	}
	return err
}

// adaptMemory refuses more memory than that of a boot on this host, and sets how the host backs it.
func (own hostFiles) adaptMemory(memory object) error {
	err := errors.Join(
		rejectField(memory, "zones"),
		memory.wantNumber("size", numberOf(own.Memory, "size")),
		memory.wantNumber("hotplug_size", numberOf(own.Memory, "hotplug_size")),
	)
	for _, name := range []string{"hugepages", "mergeable", "prefault"} {
		err = errors.Join(err, memory.set(name, fieldOf(own.Memory, name) == "on"))
	}
	return err
}

func (own hostFiles) adaptPayload(payload object) error {
	maps.DeleteFunc(payload, func(name string, _ json.RawMessage) bool { return name != "cmdline" })
	payload.setString("kernel", own.Kernel)
	if own.Initramfs != "" {
		payload.setString("initramfs", own.Initramfs)
	}
	return nil
}

func (own hostFiles) adaptVsock(vsock object) error {
	if own.Vsock == "" {
		return errors.New("the VM has no vsock")
	}
	vsock.setString("socket", own.Vsock)
	return nil
}

func (own hostFiles) adaptDisks(machine object) error {
	disks, err := machine.list("disks", len(own.Disks))
	if err != nil {
		return err
	}

	for i, disk := range disks {
		disk.remove("vhost_user", "vhost_socket", "backing_files", "queue_affinity", "rate_limiter_config")
		disk.setString("path", own.Disks[i].Path)
		if err := disk.set("readonly", own.Disks[i].ReadOnly); err != nil {
			return err
		}
		if limits := own.Disks[i].Limits; len(limits) > 0 {
			if err := disk.set("rate_limiter_config", limits); err != nil {
				return err
			}
		}
	}
	return machine.setList("disks", disks)
}

func (own hostFiles) adaptNICs(machine object) error {
	nics, err := machine.list("net", len(own.Taps))
	if err != nil {
		return err
	}

	for i, nic := range nics {
		// With the last four, the hypervisor would configure the tap like that of the source.
		nic.remove("vhost_user", "vhost_socket", "fds", "ip", "mask", "host_mac", "mtu")
		nic.setString("tap", own.Taps[i])
	}
	return machine.setList("net", nics)
}

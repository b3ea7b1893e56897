package fakevmm

import (
	"encoding/json"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
)

var (
	identifier         = regexp.MustCompile(`\A[A-Za-z0-9-]{1,64}\z`)
	driveIDPattern     = regexp.MustCompile(`\A[A-Za-z0-9_]*\z`)
	interfaceIDPattern = regexp.MustCompile(`\A[A-Za-z0-9_]+\z`)
)

const (
	maxFirecrackerVCPUs  = 32
	codeBadConfiguration = 152
)

// firecrackerConfig is the part of Firecracker's configuration file that the fake reads.
type firecrackerConfig struct {
	Boot struct {
		Kernel string `json:"kernel_image_path"`
		Initrd string `json:"initrd_path"`
		Args   string `json:"boot_args"`
	} `json:"boot-source"`
	Machine struct {
		VCPUs  int `json:"vcpu_count"`
		Memory int `json:"mem_size_mib"`
	} `json:"machine-config"`
	Drives []struct {
		ID       string `json:"drive_id"`
		Path     string `json:"path_on_host"`
		ReadOnly bool   `json:"is_read_only"`
	} `json:"drives"`
	NICs []struct {
		ID  string `json:"iface_id"`
		Tap string `json:"host_dev_name"`
		MAC string `json:"guest_mac"`
	} `json:"network-interfaces"`
	Balloon *struct {
		Statistics int `json:"stats_polling_interval_s"`
	} `json:"balloon"`
}

// setUpFirecracker creates the machine from Firecracker's configuration file.
func (f *fake) setUpFirecracker(given options) {
	if !isRunner() && !identifier.MatchString(f.singleValue(given, "id")) {
		f.failViolation("--id %s", given["id"])
	}
	f.checkJail(given)
	f.socket = f.singleValue(given, "api-sock")
	if !given.has("config-file") {
		return // a snapshot will be loaded
	}

	if err := f.createFromFile(f.singleValue(given, "config-file")); err != nil {
		// If the log can't be opened, the exit code still shows the failure.
		log, _ := os.OpenFile(f.singleValue(given, "log-path"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
		fmt.Fprintf(log, "Configuration for VMM from one single json failed: %v\n", err)
		os.Exit(codeBadConfiguration)
	}
}

// createFromFile creates the machine of a configuration file. The errors are those of the real Firecracker.
func (f *fake) createFromFile(path string) error {
	text, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	if err := f.calls["config-file"].checkBody(text); err != nil {
		f.failViolation("the configuration file: %v", err)
	}
	var config firecrackerConfig
	if err := json.Unmarshal(text, &config); err != nil {
		return err
	}

	validVCPUs := 1 <= config.Machine.VCPUs && config.Machine.VCPUs <= maxFirecrackerVCPUs
	if !validVCPUs || config.Machine.Memory < 1 {
		return fmt.Errorf("machine %+v", config.Machine)
	}
	vm := f.firecrackerMachine(config)

	if err := checkELF(config.Boot.Kernel); err != nil {
		return err
	}
	if config.Boot.Initrd != "" {
		if _, err := os.Stat(config.Boot.Initrd); err != nil {
			return err
		}
	}
	if !slices.Contains(strings.Split(vm.Cmdline, " "), "reboot=k") {
		f.failViolation("without reboot=k no guest of Firecracker ends it")
	}
	return f.createMachine(vm)
}

// firecrackerMachine converts a configuration. An invalid id or MAC address is a violation.
func (f *fake) firecrackerMachine(config firecrackerConfig) machine {
	vm := machine{Cmdline: config.Boot.Args, MemoryMiB: config.Machine.Memory, Taps: map[string]string{}}
	if config.Balloon != nil {
		vm.Balloon = true
		vm.Statistics = config.Balloon.Statistics > 0
	}

	for _, entry := range config.Drives {
		if !isRunner() && !driveIDPattern.MatchString(entry.ID) { // only the API rejects the file names that microvm.nix uses
			f.failViolation("drive_id %q", entry.ID)
		}
		vm.Drives = append(vm.Drives, drive{Path: entry.Path, ReadOnly: entry.ReadOnly})
	}

	for _, nic := range config.NICs {
		if !interfaceIDPattern.MatchString(nic.ID) || !macPattern.MatchString(nic.MAC) {
			f.failViolation("network interface %+v", nic)
		}
		vm.Taps[nic.ID] = nic.Tap
	}
	return vm
}

package microvm

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/network"
	"github.com/blixard/blixard/vmm/nix"
	"github.com/blixard/blixard/vmm/shim/vmdir"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// Users pin microvm.nix, and the options with which a module can change the hypervisor's command differ between its
// versions. But microvm-run has always ended with that command. So the host changes the text of the script,
// which does not depend on the version, and also works for a package that is a runner.

// adaptScript makes a command pass a changed text of its script to the script's interpreter, if anything has to change.
func adaptScript(command *driver.Command, dir driver.Dir, runner string, nics []network.NIC) error {
	original := strings.TrimSpace(nix.Script(runner))
	script, err := changeScript(original, command, dir, runner, nics)
	if err != nil || script == original {
		return err
	}

	path := command.Argv[0]
	firstLine, _, _ := strings.Cut(script, "\n")
	interpreter, isScript := strings.CutPrefix(firstLine, "#!")
	if !isScript {
		return fmt.Errorf("%s is not a script, so the host can't add devices to the VM: use a declaredRunner of microvm.nix", path)
	}
	command.Argv = append(strings.Fields(interpreter), "-c", script, path) // the path becomes $0
	return nil
}

// changeScript adds the devices of this host to a script, and connects its hypervisor to the monitor.
func changeScript(script string, command *driver.Command, dir driver.Dir, runner string, nics []network.NIC) (string, error) {
	switch HypervisorOf(runner) {
	case blixardv1.Hypervisor_HYPERVISOR_QEMU:
		return connectQEMU(adaptQEMU(script, runner), dir, runner)

	case blixardv1.Hypervisor_HYPERVISOR_CLOUD_HYPERVISOR:
		script, err := adaptCloudHypervisor(script, dir, runner, nics)
		if err != nil {
			return "", err
		}
		return connectCloudHypervisor(script, command, dir)

	case blixardv1.Hypervisor_HYPERVISOR_FIRECRACKER:
		script, err := adaptFirecracker(script, dir, runner, nics)
		if err != nil {
			return "", err
		}
		script, err = separateLog(script, command, dir, firecrackerLogArgs)
		if err != nil {
			return "", err
		}
		return connectAPI(script, dir, "--api-sock")
	}
	return "", errors.New("the runner is for none of the supported hypervisors: set microvm.hypervisor to qemu, cloud-hypervisor or firecracker")
}

// balloonWithoutBus is how microvm.nix named QEMU's balloon until July 2026. QEMU reads it as a PCI device.
var balloonWithoutBus = regexp.MustCompile(`(-device'? '?virtio-balloon)([,' ]|$)`)

func adaptQEMU(script, runner string) string {
	if !nix.TakesArgs(runner) {
		return script
	}
	if !nix.UsesPCI(runner) {
		script = balloonWithoutBus.ReplaceAllString(script, "$1-device$2")
	}
	return withReadOnlyImages(script) + " ${" + nix.ArgsEnv + ":-}"
}

// generatedDisk matches the options of a disk that the host generates, from its file to the end of the argument.
var generatedDisk = regexp.MustCompile(
	`\b(?:file|path)=(?:` + regexp.QuoteMeta(nix.HostKeyImage) + `|` + regexp.QuoteMeta(nix.AgentImage) + `)[^\s']*`)

// withReadOnlyImages makes the generated disks read-only, for which microvm.nix had no option until December 2024.
func withReadOnlyImages(script string) string {
	return generatedDisk.ReplaceAllStringFunc(script, func(options string) string {
		if strings.Contains(options, "only=on") {
			return options
		}
		return options + ",readonly=on"
	})
}

// netOption matches cloud-hypervisor's option with all its values.
var netOption = regexp.MustCompile(`\s'?--net'?(?:[ \t]+(?:'\w[^']*'|\w[^\s']*))+`)

func adaptCloudHypervisor(script string, dir driver.Dir, runner string, nics []network.NIC) (string, error) {
	script = withReadOnlyImages(script)
	// For most of 2024, the script failed without this variable, which only systemd sets.
	script = strings.ReplaceAll(script, `[ -n "$NOTIFY_SOCKET" ]`, `[ -n "${NOTIFY_SOCKET:-}" ]`)

	if nix.StartsAgent(runner) && !strings.Contains(script, "--vsock") {
		if err := removeVsock(dir); err != nil {
			return "", err
		}
		script += fmt.Sprintf(" --vsock cid=%d,socket=%s", guestCID, runnerVsock)
	}
	if len(nics) == 0 {
		return script, nil
	}

	var values string
	for _, nic := range nics {
		values += " tap=" + nic.Tap + ",mac=" + nic.MAC
	}

	// Before version 52, cloud-hypervisor rejects a second --net.
	existing := netOption.FindAllStringIndex(script, -1)
	if len(existing) == 0 {
		return script + " --net" + values, nil
	}
	end := existing[len(existing)-1][1]
	return script[:end] + values + script[end:], nil
}

// guestCID is the vsock address of a guest whose hypervisor implements vsock itself.
const guestCID = 3

// removeVsock removes the socket of an earlier start, which a runner without vsock does not do.
func removeVsock(dir driver.Dir) error {
	if err := hostfs.RemoveStale(dir.WorkDir(), runnerVsock); err != nil {
		return fmt.Errorf("remove the previous socket of the agent: %w", err)
	}
	return nil
}

// firecrackerConfig is the changed copy of a runner's configuration, in the VM's directory.
const firecrackerConfig = ".firecracker.json"

// configOption matches Firecracker's option in a script. The groups are the option with its quotes, and the path.
var configOption = regexp.MustCompile(`(--config-file'? '?)([^\s']+)`)

// adaptFirecracker makes a script start Firecracker with a changed copy of its configuration.
func adaptFirecracker(script string, dir driver.Dir, runner string, nics []network.NIC) (string, error) {
	match := configOption.FindStringSubmatch(script)
	hasFixedConfig := match != nil && filepath.IsAbs(match[2])
	if !hasFixedConfig && len(nics) > 0 {
		return "", errors.New("this runner starts Firecracker without a --config-file in the Nix store, so it can't join a network: use --network none")
	}
	if !hasFixedConfig {
		return script, nil
	}

	option := match[1]
	path := match[2]
	config, err := readStoreConfig(path, filepath.Dir(runner))
	if err != nil {
		return "", err
	}

	adaptDrives(config)
	enableKeyboard(config)
	addFirecrackerInterfaces(config, nics)
	// Until December 2025, microvm.nix ignored microvm.vsock under Firecracker.
	if nix.StartsAgent(runner) && config["vsock"] == nil {
		if err := removeVsock(dir); err != nil {
			return "", err
		}
		config["vsock"] = map[string]any{"guest_cid": guestCID, "uds_path": runnerVsock}
	}

	err = writeReadOnlyFile(dir, firecrackerConfig, func(f *os.File) error { return json.NewEncoder(f).Encode(config) })
	if err != nil {
		return "", fmt.Errorf("write the configuration of Firecracker: %w", err)
	}
	return strings.Replace(script, option+path, option+firecrackerConfig, 1), nil
}

// enableKeyboard lets the guest receive Ctrl-Alt-Del, which is Firecracker's only way to ask for a shutdown. microvm.nix passes
// i8042.nopnp, with which a kernel that uses Firecracker's ACPI tables never gets the keyboard's interrupt.
func enableKeyboard(config map[string]any) {
	source, _ := config["boot-source"].(map[string]any) // Firecracker reports an invalid one
	if args, hasArgs := source["boot_args"].(string); hasArgs {
		source["boot_args"] = strings.ReplaceAll(args, " i8042.nopnp", "")
	}
}

// adaptDrives makes the generated disks read-only, and the flushes of the guest reach the others. With
// Firecracker's default cache type, a power cut would lose synced data.
func adaptDrives(config map[string]any) {
	drives, _ := config["drives"].([]any) // Firecracker reports an invalid list
	for _, entry := range drives {
		drive, isObject := entry.(map[string]any)
		if !isObject {
			continue
		}

		path, _ := drive["path_on_host"].(string)
		if path == nix.HostKeyImage || path == nix.AgentImage {
			drive["is_read_only"] = true
		}
		drive["cache_type"] = "Writeback"
	}
}

func addFirecrackerInterfaces(config map[string]any, nics []network.NIC) {
	for i, nic := range nics {
		interfaces, _ := config["network-interfaces"].([]any) // the runner may have none
		config["network-interfaces"] = append(interfaces, map[string]string{
			"iface_id":      interfaceID(i),
			"host_dev_name": nic.Tap,
			"guest_mac":     nic.MAC,
		})
	}
}

// readStoreConfig returns the JSON object in a file, which must be in the Nix store. The daemon may be root, and
// must not copy one of its own files for a runner.
func readStoreConfig(path, store string) (map[string]any, error) {
	resolved, err := filepath.EvalSymlinks(path)
	if err != nil || !strings.HasPrefix(resolved, store+"/") {
		return nil, fmt.Errorf("the configuration %.200q of Firecracker is not a file in the Nix store", path)
	}

	const maxConfigBytes = 1 << 20 // a flake chooses the file
	text, err := vmdir.ReadFile(resolved, maxConfigBytes)
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", resolved, err)
	}
	var config map[string]any
	if err := json.Unmarshal(text, &config); err != nil {
		return nil, fmt.Errorf("read %s: %w", resolved, err)
	}
	if config == nil {
		return nil, fmt.Errorf("read %s: the file has no object", resolved)
	}
	return config, nil
}

package microvm

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/qemu"
	"github.com/blixard/blixard/vmm/network"
	"github.com/blixard/blixard/vmm/nix"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// The interfaces on the cluster's networks are added when a runner starts, after those of its own configuration.
// So one build serves every host and every address. The guest configures them by DHCP.

// addInterfaces adds interfaces to a runner. The result is the arguments for QEMU. For other hypervisors, the command
// runs a changed copy of the runner's script.
func addInterfaces(command *driver.Command, dir driver.Dir, runner string, nics []network.NIC) ([]string, error) {
	if len(nics) == 0 {
		return nil, nil
	}

	hypervisor := hypervisorOf(runner)
	isRootless := slices.ContainsFunc(nics, func(nic network.NIC) bool { return nic.Socket != "" })
	if isRootless && hypervisor != blixardv1.Hypervisor_HYPERVISOR_QEMU {
		return nil, errors.New("without root, only QEMU can join a network: use --network none")
	}

	switch hypervisor {
	case blixardv1.Hypervisor_HYPERVISOR_CLOUD_HYPERVISOR:
		return nil, changeScript(command, func(script string) (string, error) {
			return withNetOption(script, nics), nil
		})
	case blixardv1.Hypervisor_HYPERVISOR_FIRECRACKER:
		store := filepath.Dir(runner)
		return nil, changeScript(command, func(script string) (string, error) {
			return withOwnConfig(script, dir, store, nics)
		})
	}

	if !nix.TakesArgs(runner) {
		return nil, errors.New("this runner accepts no arguments, so it can't join a network: remove microvm.extraArgsScript, or use --network none")
	}
	return qemuInterfaceArgs(dir, runner, nics)
}

// qemuInterfaceArgs returns QEMU's arguments for the interfaces, and links the sockets of those without a tap.
func qemuInterfaceArgs(dir driver.Dir, runner string, nics []network.NIC) ([]string, error) {
	var args []string
	for i, nic := range nics {
		if nic.Socket != "" {
			nic.Socket = driver.NetworkSocket(i) // in the working directory
			if err := hostfs.RemoveStale(dir.Run, nic.Socket); err != nil {
				return nil, fmt.Errorf("remove the previous socket of an interface: %w", err)
			}
			if err := linkSocket(dir, nic.Socket, nic.Socket); err != nil {
				return nil, err
			}
		}
		args = append(args, qemu.InterfaceArgs(nix.UsesPCI(runner), interfaceID(i), nic)...)
	}
	return args, nil
}

func interfaceID(index int) string { return fmt.Sprintf("blixard%d", index) }

// changeScript makes a command pass a changed text of its script to the script's interpreter.
func changeScript(command *driver.Command, change func(script string) (string, error)) error {
	path := command.Argv[0]
	text, err := os.ReadFile(path)
	if err != nil {
		return fmt.Errorf("read the script of the runner: %w", err)
	}
	firstLine, _, _ := strings.Cut(string(text), "\n")
	interpreter, isScript := strings.CutPrefix(firstLine, "#!")
	if !isScript {
		return fmt.Errorf("%s is not a script, so the VM can't join a network: use --network none", path)
	}

	script, err := change(string(text))
	if err != nil {
		return err
	}
	command.Argv = append(strings.Fields(interpreter), "-c", script, path) // the path becomes $0
	return nil
}

// withNetOption extends the last line of a script, which executes cloud-hypervisor.
func withNetOption(script string, nics []network.NIC) string {
	script = strings.TrimSpace(script) + " --net"
	for _, nic := range nics {
		script += " tap=" + nic.Tap + ",mac=" + nic.MAC
	}
	return script
}

// firecrackerConfig is the changed copy of a runner's configuration, in the VM's directory.
const firecrackerConfig = ".firecracker.json"

// configOption matches Firecracker's option in a script. The groups are the option with its quotes, and the path.
var configOption = regexp.MustCompile(`(--config-file'? '?)([^\s']+)`)

// withOwnConfig makes a script start Firecracker with a copy of its configuration that has more interfaces.
func withOwnConfig(script string, dir driver.Dir, store string, nics []network.NIC) (string, error) {
	match := configOption.FindStringSubmatch(script)
	if match == nil {
		return "", errors.New("this runner starts Firecracker without --config-file, so it can't join a network: use --network none")
	}
	option := match[1]
	path := match[2]
	config, err := readStoreConfig(path, store)
	if err != nil {
		return "", err
	}

	interfaces, _ := config["network-interfaces"].([]any) // the runner may have none
	for i, nic := range nics {
		interfaces = append(interfaces, map[string]string{
			"iface_id":      interfaceID(i),
			"host_dev_name": nic.Tap,
			"guest_mac":     nic.MAC,
		})
	}
	config["network-interfaces"] = interfaces

	err = writeReadOnlyFile(dir, firecrackerConfig, func(f *os.File) error { return json.NewEncoder(f).Encode(config) })
	if err != nil {
		return "", fmt.Errorf("write the configuration of Firecracker: %w", err)
	}
	return strings.Replace(script, option+path, option+firecrackerConfig, 1), nil
}

// readStoreConfig returns the JSON object in a file, which must be in the Nix store. The daemon may be root, and
// must not copy one of its own files for a runner.
func readStoreConfig(path, store string) (map[string]any, error) {
	resolved, err := filepath.EvalSymlinks(path)
	if err != nil || !strings.HasPrefix(resolved, store+"/") {
		return nil, fmt.Errorf("the configuration %.200q of Firecracker is not a file in the Nix store", path)
	}

	text, err := os.ReadFile(resolved)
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

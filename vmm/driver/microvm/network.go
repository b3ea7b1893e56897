package microvm

import (
	"cmp"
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

// addInterfaces adds interfaces to a runner. The result is the arguments for QEMU. For other hypervisors, c runs a
// changed copy of the runner's script.
func addInterfaces(c *driver.Command, p driver.Dir, runner string, nics []network.NIC) (args []string, err error) {
	switch h := hypervisorOf(runner); {
	case len(nics) == 0:
		return nil, nil
	case h != blixardv1.Hypervisor_HYPERVISOR_QEMU && slices.ContainsFunc(nics, func(n network.NIC) bool { return n.Socket != "" }):
		return nil, errors.New("without root, only QEMU can join a network: use --network none")
	case h == blixardv1.Hypervisor_HYPERVISOR_CLOUD_HYPERVISOR:
		return nil, changeScript(c, func(script string) (string, error) { return withNetOption(script, nics), nil })
	case h == blixardv1.Hypervisor_HYPERVISOR_FIRECRACKER:
		return nil, changeScript(c, func(script string) (string, error) { return withOwnConfig(script, p, filepath.Dir(runner), nics) })
	case !nix.TakesArgs(runner):
		return nil, errors.New("this runner accepts no arguments, so it can't join a network: remove microvm.extraArgsScript, or use --network none")
	}
	for i, n := range nics {
		if n.Socket != "" {
			n.Socket = driver.NetworkSocket(i) // in the working directory
			if err := cmp.Or(hostfs.RemoveStale(p.Run, n.Socket), linkSocket(p, n.Socket, n.Socket)); err != nil {
				return nil, err
			}
		}
		args = append(args, qemu.InterfaceArgs(nix.UsesPCI(runner), interfaceID(i), n)...)
	}
	return args, nil
}

func interfaceID(index int) string { return fmt.Sprintf("blixard%d", index) }

// changeScript makes c pass a changed text of its script to the script's interpreter.
func changeScript(c *driver.Command, change func(script string) (string, error)) error {
	text, err := os.ReadFile(c.Argv[0])
	if err != nil {
		return err
	}
	first, _, _ := strings.Cut(string(text), "\n")
	interpreter, isScript := strings.CutPrefix(first, "#!")
	if !isScript {
		return fmt.Errorf("%s is not a script, so the VM can't join a network: use --network none", c.Argv[0])
	}
	script, err := change(string(text))
	c.Argv = append(strings.Fields(interpreter), "-c", script, c.Argv[0])
	return err
}

// withNetOption extends the last line of a script, which executes cloud-hypervisor.
func withNetOption(script string, nics []network.NIC) string {
	script = strings.TrimSpace(script) + " --net"
	for _, n := range nics {
		script += " tap=" + n.Tap + ",mac=" + n.MAC
	}
	return script
}

// firecrackerConfig is the changed copy of a runner's configuration, in the VM's directory.
const firecrackerConfig = ".firecracker.json"

var configOption = regexp.MustCompile(`(--config-file'? '?)([^\s']+)`)

// withOwnConfig makes a script start Firecracker with a copy of its configuration that has more interfaces.
func withOwnConfig(script string, p driver.Dir, store string, nics []network.NIC) (string, error) {
	option := configOption.FindStringSubmatch(script)
	if option == nil {
		return "", errors.New("this runner starts Firecracker without --config-file, so it can't join a network: use --network none")
	}
	// The daemon may be root, and must not copy one of its own files for a runner.
	path, err := filepath.EvalSymlinks(option[2])
	if err != nil || !strings.HasPrefix(path, store+"/") {
		return "", fmt.Errorf("the configuration %.200q of Firecracker is not a file in the Nix store", option[2])
	}
	var config map[string]any
	text, err := os.ReadFile(path)
	if err := cmp.Or(err, json.Unmarshal(text, &config)); err != nil || config == nil {
		return "", fmt.Errorf("read %s: %w", path, cmp.Or(err, errors.New("the file has no object")))
	}
	interfaces, _ := config["network-interfaces"].([]any)
	for i, n := range nics {
		interfaces = append(interfaces, map[string]string{"iface_id": interfaceID(i), "host_dev_name": n.Tap, "guest_mac": n.MAC})
	}
	config["network-interfaces"] = interfaces
	if err := hostfs.RemoveStale(p.WorkDir(), firecrackerConfig); err != nil {
		return "", err
	}
	// O_EXCL follows no link that the hypervisor has left.
	f, err := os.OpenFile(filepath.Join(p.WorkDir(), firecrackerConfig), os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o400)
	if err != nil {
		return "", err
	}
	return strings.Replace(script, option[0], option[1]+firecrackerConfig, 1), errors.Join(json.NewEncoder(f).Encode(config), f.Chmod(0o444), f.Close())
}

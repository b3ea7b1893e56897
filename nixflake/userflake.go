package nixflake

import (
	"cmp"
	"encoding/json"
	"fmt"
	"math"
	"path"
	"slices"
	"strings"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// SourceDir is where a packed flake is unpacked.
const SourceDir = "source"

// wrapFlake returns a flake whose only input is the user's. So a user's flake is locked and built
// like any other, and no command line parses its reference. The outputs can call vms, which is
// modules/user-flake.nix.
func wrapFlake(f *blixardv1.Flake, writeOutputs func(*text)) ([]File, error) {
	t := &text{}
	files := []File{{Path: "flake.nix"}}
	t.WriteString(generatedHead)
	t.writeLine("{")
	switch from := f.GetFrom().(type) {
	case *blixardv1.Flake_Ref:
		t.setString("  ", "inputs.source.url", from.Ref)
	case *blixardv1.Flake_Closure:
		return nil, ErrSource
	default:
		t.writeLine(`  inputs.source.url = "path:./` + SourceDir + `";`)
		files = append(files, File{Path: SourceDir, Digest: f.GetPacked().GetDigest(), Unpack: true})
	}
	t.writeLine("")
	t.writeLine("  outputs = { source, ... }:")
	t.writeLine("    let")
	t.writeLine("      vms = import ./" + ModulesDir + "/user-flake.nix source;")
	writeOutputs(t)
	t.writeLine("}")
	if t.err != nil {
		return nil, t.err
	}
	files[0].Text = t.String()
	return append(files, bundledModules...), nil
}

// renderFlake returns the flake that builds a VM of a user's flake.
func renderFlake(vm VM) ([]File, error) {
	f := vm.Spec.GetFlake()
	var reserved any = struct { // only a spec outside of a cluster lacks them
		VCPUs     uint32 `json:"vcpus,omitempty"`
		MemoryMiB uint64 `json:"memory_mib,omitempty"`
	}{vm.Spec.GetVcpus(), vm.Spec.MemoryMiB()}
	if f.GetConfig() != nil {
		reserved = configOf(f.Config)
	}
	encoded, err := json.Marshal(reserved)
	if err != nil {
		return nil, err
	}
	return wrapFlake(f, func(t *text) {
		t.setString("      ", "vm.name", vm.Name)
		t.setString("      ", "vm.attribute", cmp.Or(f.GetAttribute(), vm.Name))
		t.writeLine("      vm.reserved = builtins.fromJSON " + quote(string(encoded)) + ";")
		t.writeLine("    in")
		t.writeLine("    {")
		for _, s := range Systems {
			t.writeLine("      packages." + s + "." + quote(vm.Name) + ` = (vms "` + s + `").runner vm;`)
		}
		t.writeLine("    };")
	})
}

// RenderQueries returns a flake that answers questions about a user's flake: see Query.
func RenderQueries(f *blixardv1.Flake) ([]File, error) {
	return wrapFlake(f, func(t *text) {
		t.writeLine("      lock = builtins.fromJSON (builtins.readFile ./flake.lock);")
		t.writeLine("    in")
		t.writeLine("    { lib = system: vms system // { index = (vms system).index lock; }; };")
	})
}

// Query returns a Nix function for the output lib of RenderQueries. The query calls a function of
// modules/user-flake.nix with strings.
func Query(system, function string, args ...string) (string, error) {
	query := "lib: (lib " + quote(system) + ")." + function
	for _, arg := range args {
		if err := checkText("the name of a VM", arg); err != nil {
			return "", err
		}
		query += " " + quote(arg)
	}
	return query, nil
}

// Config is a MicrovmConfig in the form of modules/user-flake.nix.
type Config struct {
	Hypervisor        string   `json:"hypervisor"`
	VCPUs             uint32   `json:"vcpus"`
	MemoryMiB         uint64   `json:"memory_mib"`
	DiskMiB           uint64   `json:"disk_mib"`
	HostVolumes       []string `json:"host_volumes"`
	HasInterfaces     bool     `json:"has_interfaces"`
	HostInterfaces    []string `json:"host_interfaces"`
	HostLinks         []string `json:"host_links"`
	NeedsBridgeHelper bool     `json:"needs_bridge_helper"`
	PCIDevices        []string `json:"pci_devices"`
	Ports             []port   `json:"ports"`
	// Paths are those of all volumes, shares and credentials, and Store is the directory of the Nix store.
	// A build does not compare them with the spec, because its host checks the shares of the runner.
	Paths []string `json:"paths,omitempty"`
	Store string   `json:"store,omitempty"`
	// Writable has the volumes and shares that are not read-only, and the devices.
	Writable []string `json:"writable,omitempty"`
	// Volumes can have copies, and OtherStorage prevents them.
	Volumes      []volume `json:"volumes,omitempty"`
	OtherStorage []string `json:"other_storage,omitempty"`
}

type volume struct {
	Image   string `json:"image"`
	SizeMiB uint64 `json:"size_mib"`
}

// IsHostPath reports whether the path of a share or volume names a file of the host, which the host must
// allow. Other paths are in the VM's directory, or in the Nix store at store.
func IsHostPath(name, store string) bool {
	return path.IsAbs(name) && !strings.HasPrefix(path.Clean(name)+"/", store+"/")
}

type port struct {
	Address string `json:"address"`
	Host    uint32 `json:"host"`
	Guest   uint32 `json:"guest"`
	UDP     bool   `json:"udp"`
}

func configOf(m *blixardv1.MicrovmConfig) Config {
	list := func(s []string) []string { return append([]string{}, s...) } // nil would be null
	c := Config{
		Hypervisor: strings.ReplaceAll(strings.ToLower(strings.TrimPrefix(m.Hypervisor.String(), "HYPERVISOR_")), "_", "-"),
		VCPUs:      m.Vcpus, MemoryMiB: m.MemoryMiB(), DiskMiB: m.DiskMiB(), Ports: []port{}, HasInterfaces: m.HasInterfaces,
		HostVolumes: list(m.HostVolumes), HostInterfaces: list(m.HostInterfaces), PCIDevices: list(m.PciDevices),
		HostLinks: list(m.HostLinks), NeedsBridgeHelper: m.NeedsBridgeHelper,
	}
	for _, v := range m.Volumes {
		c.Volumes = append(c.Volumes, volume{v.Image, v.SizeMiB()})
	}
	for _, p := range m.Ports {
		c.Ports = append(c.Ports, port{p.Address, p.HostPort, p.GuestPort, p.Protocol == blixardv1.Protocol_PROTOCOL_UDP})
	}
	return c
}

// Record returns the message for a spec, or nil if c is nil.
func (c *Config) Record() (*blixardv1.MicrovmConfig, error) {
	if c == nil {
		return nil, nil
	}
	m := &blixardv1.MicrovmConfig{
		Hypervisor: blixardv1.Hypervisor(blixardv1.Hypervisor_value["HYPERVISOR_"+strings.ToUpper(strings.ReplaceAll(c.Hypervisor, "-", "_"))]),
		Vcpus:      c.VCPUs, MemoryBytes: inBytes(c.MemoryMiB), DiskBytes: inBytes(c.DiskMiB),
		HostVolumes: c.HostVolumes, HostInterfaces: c.HostInterfaces, PciDevices: c.PCIDevices, HasInterfaces: c.HasInterfaces,
		HostLinks: c.HostLinks, NeedsBridgeHelper: c.NeedsBridgeHelper, OtherStorage: c.OtherStorage,
		// No guest can write to the store.
		Stateless: !slices.ContainsFunc(c.Writable, func(p string) bool { return !path.IsAbs(p) || IsHostPath(p, c.Store) }),
	}
	for _, v := range c.Volumes {
		m.Volumes = append(m.Volumes, &blixardv1.MicrovmVolume{Image: v.Image, SizeBytes: inBytes(v.SizeMiB)})
	}
	for _, p := range c.Paths {
		if IsHostPath(p, c.Store) {
			m.HostPaths = append(m.HostPaths, path.Clean(p))
		}
	}
	if m.Hypervisor == blixardv1.Hypervisor_HYPERVISOR_UNSPECIFIED {
		return nil, fmt.Errorf("microvm.hypervisor is %.40q, and Blixard supports cloud-hypervisor, firecracker and qemu", c.Hypervisor)
	}
	for _, p := range c.Ports {
		forward := &blixardv1.PortForward{Address: p.Address, HostPort: p.Host, GuestPort: p.Guest, Protocol: blixardv1.Protocol_PROTOCOL_TCP}
		if p.UDP {
			forward.Protocol = blixardv1.Protocol_PROTOCOL_UDP
		}
		m.Ports = append(m.Ports, forward)
	}
	return m, nil
}

// inBytes converts a size that a flake has chosen. A huge one must stay too large for a spec, and not wrap around.
func inBytes(mib uint64) uint64 { return min(mib, math.MaxUint64/blixardv1.MiB) * blixardv1.MiB }

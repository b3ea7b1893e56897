package nixflake

import (
	"cmp"
	"encoding/json"
	"fmt"
	"math"
	"path"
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
	files := []File{{Path: "flake.nix"}} // its text is set at the end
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
	flake := vm.Spec.GetFlake()
	reserved, err := encodeReserved(vm.Spec)
	if err != nil {
		return nil, err
	}

	return wrapFlake(flake, func(t *text) {
		t.setString("      ", "vm.name", vm.Name)
		t.setString("      ", "vm.attribute", cmp.Or(flake.GetAttribute(), vm.Name))
		t.writeLine("      vm.reserved = builtins.fromJSON " + quote(string(reserved)) + ";")
		t.writeLine("    in")
		t.writeLine("    {")
		for _, system := range Systems {
			t.writeLine("      packages." + system + "." + quote(vm.Name) + ` = (vms "` + system + `").runner vm;`)
		}
		t.writeLine("    };")
	})
}

// encodeReserved returns the resources of a spec with a flake as JSON. The build compares them with the flake's own.
func encodeReserved(spec *blixardv1.VMSpec) ([]byte, error) {
	if config := spec.GetFlake().GetConfig(); config != nil {
		return json.Marshal(configOf(config))
	}

	// In a cluster, a spec always has both fields. Outside of one, they may be missing.
	type resources struct {
		VCPUs     uint32 `json:"vcpus,omitempty"`
		MemoryMiB uint64 `json:"memory_mib,omitempty"`
	}
	return json.Marshal(resources{VCPUs: spec.GetVcpus(), MemoryMiB: spec.MemoryMiB()})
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
	isInStore := strings.HasPrefix(path.Clean(name)+"/", store+"/")
	return path.IsAbs(name) && !isInStore
}

type port struct {
	Address string `json:"address"`
	Host    uint32 `json:"host"`
	Guest   uint32 `json:"guest"`
	UDP     bool   `json:"udp"`
}

// configOf returns the fields of a message that a build compares. Config.Record is the other direction.
func configOf(m *blixardv1.MicrovmConfig) Config {
	// The name of HYPERVISOR_CLOUD_HYPERVISOR is "cloud-hypervisor".
	hypervisor := strings.TrimPrefix(m.Hypervisor.String(), "HYPERVISOR_")
	hypervisor = strings.ToLower(strings.ReplaceAll(hypervisor, "_", "-"))

	// A nil list would be null in JSON. Volumes may stay nil, because it is omitted when empty.
	nonNil := func(list []string) []string { return append([]string{}, list...) }
	config := Config{
		Hypervisor:        hypervisor,
		VCPUs:             m.Vcpus,
		MemoryMiB:         m.MemoryMiB(),
		DiskMiB:           m.DiskMiB(),
		HostVolumes:       nonNil(m.HostVolumes),
		HasInterfaces:     m.HasInterfaces,
		HostInterfaces:    nonNil(m.HostInterfaces),
		HostLinks:         nonNil(m.HostLinks),
		NeedsBridgeHelper: m.NeedsBridgeHelper,
		PCIDevices:        nonNil(m.PciDevices),
		Ports:             []port{},
	}

	for _, v := range m.Volumes {
		config.Volumes = append(config.Volumes, volume{Image: v.Image, SizeMiB: v.SizeMiB()})
	}
	for _, forward := range m.Ports {
		config.Ports = append(config.Ports, port{
			Address: forward.Address,
			Host:    forward.HostPort,
			Guest:   forward.GuestPort,
			UDP:     forward.Protocol == blixardv1.Protocol_PROTOCOL_UDP,
		})
	}
	return config
}

// Record returns the message for a spec, or nil if c is nil. It fails for a hypervisor that Blixard does not know.
func (c *Config) Record() (*blixardv1.MicrovmConfig, error) {
	if c == nil {
		return nil, nil
	}

	enumName := "HYPERVISOR_" + strings.ToUpper(strings.ReplaceAll(c.Hypervisor, "-", "_"))
	hypervisor := blixardv1.Hypervisor(blixardv1.Hypervisor_value[enumName])
	if hypervisor == blixardv1.Hypervisor_HYPERVISOR_UNSPECIFIED {
		return nil, fmt.Errorf("microvm.hypervisor is %.40q, and Blixard supports cloud-hypervisor, firecracker and qemu", c.Hypervisor)
	}

	record := &blixardv1.MicrovmConfig{
		Hypervisor:        hypervisor,
		Vcpus:             c.VCPUs,
		MemoryBytes:       inBytes(c.MemoryMiB),
		DiskBytes:         inBytes(c.DiskMiB),
		HostVolumes:       c.HostVolumes,
		HasInterfaces:     c.HasInterfaces,
		HostInterfaces:    c.HostInterfaces,
		HostLinks:         c.HostLinks,
		NeedsBridgeHelper: c.NeedsBridgeHelper,
		PciDevices:        c.PCIDevices,
		OtherStorage:      c.OtherStorage,
		Stateless:         c.isStateless(),
	}

	for _, v := range c.Volumes {
		record.Volumes = append(record.Volumes, &blixardv1.MicrovmVolume{Image: v.Image, SizeBytes: inBytes(v.SizeMiB)})
	}
	for _, name := range c.Paths {
		if IsHostPath(name, c.Store) {
			record.HostPaths = append(record.HostPaths, path.Clean(name))
		}
	}
	for _, p := range c.Ports {
		record.Ports = append(record.Ports, p.record())
	}
	return record, nil
}

// isStateless reports whether all writable paths are in the store, to which no guest can write.
func (c *Config) isStateless() bool {
	for _, name := range c.Writable {
		isInVMDir := !path.IsAbs(name)
		if isInVMDir || IsHostPath(name, c.Store) {
			return false
		}
	}
	return true
}

func (p port) record() *blixardv1.PortForward {
	protocol := blixardv1.Protocol_PROTOCOL_TCP
	if p.UDP {
		protocol = blixardv1.Protocol_PROTOCOL_UDP
	}
	return &blixardv1.PortForward{Address: p.Address, HostPort: p.Host, GuestPort: p.Guest, Protocol: protocol}
}

// inBytes converts a size that a flake has chosen. A huge one must stay too large for a spec, and not wrap around.
func inBytes(mib uint64) uint64 { return min(mib, math.MaxUint64/blixardv1.MiB) * blixardv1.MiB }

package nixflake

import (
	"errors"
	"fmt"
	"math"
	"path"
	"slices"
	"strings"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// Config is a MicrovmConfig in the form of modules/guest.nix. It depends on the imports of the evaluation, but
// not on their sizes.
type Config struct {
	Hypervisor        string   `json:"hypervisor"`
	VCPUs             uint32   `json:"vcpus"`
	MemoryMiB         uint64   `json:"memory_mib"`
	DiskMiB           uint64   `json:"disk_mib"`
	Stateless         bool     `json:"stateless"`
	Volumes           []volume `json:"volumes"`
	Mounts            []mount  `json:"mounts"`
	Imported          []mount  `json:"imported"` // the mounts that imports have replaced
	OtherStorage      []string `json:"other_storage"`
	HostCredentials   []string `json:"host_credentials"`
	HasInterfaces     bool     `json:"has_interfaces"`
	HostInterfaces    []string `json:"host_interfaces"`
	HostLinks         []string `json:"host_links"`
	NeedsBridgeHelper bool     `json:"needs_bridge_helper"`
	VsockCID          uint32   `json:"vsock_cid"`
	PCIDevices        []string `json:"pci_devices"`
	Ports             []port   `json:"ports"`
	SharesStore       bool     `json:"shares_store"`
	PreStart          string   `json:"pre_start"` // for the FlakeVM; the cluster doesn't store it

	// These are also only for the FlakeVM.
	GuestInterfaces []*blixardv1.GuestInterface `json:"guest_interfaces"`
	StaticAddresses []string                    `json:"static_addresses"`

	Activation *blixardv1.MicrovmActivation `json:"activation"`
}

type volume struct {
	Image   string `json:"image"`
	SizeMiB uint64 `json:"size_mib"`
}

type mount struct {
	Source     string `json:"source"`
	Kind       string `json:"kind"`
	MountPoint string `json:"mount_point"`
	ReadOnly   bool   `json:"read_only"`
	Obstacle   string `json:"obstacle"`
	// Inner is set only in Config.Imported.
	Inner []mount `json:"inner"`
}

type port struct {
	Address string `json:"address"`
	Host    uint32 `json:"host"`
	Guest   uint32 `json:"guest"`
	UDP     bool   `json:"udp"`
}

// IsHostPath reports whether the path of a share or volume names a file of the host, which the host must
// allow. Other paths are in the VM's directory, or in the Nix store at store.
func IsHostPath(name, store string) bool {
	isInStore := strings.HasPrefix(path.Clean(name)+"/", store+"/")
	return path.IsAbs(name) && !isInStore
}

// Record returns the message for a spec, or nil if c is nil. imports are those of the evaluation, and
// provide the sizes of their volumes. An import whose path the VM no longer has is not an error.
func (c *Config) Record(imports []*blixardv1.ImportedPath) (*blixardv1.MicrovmConfig, error) {
	if c == nil && len(imports) > 0 {
		return nil, CheckImport(nil, imports[0].Path)
	}
	if c == nil {
		return nil, nil
	}

	hypervisor := blixardv1.Hypervisor(blixardv1.Hypervisor_value[enumName("HYPERVISOR", c.Hypervisor)])
	if hypervisor == blixardv1.Hypervisor_HYPERVISOR_UNSPECIFIED {
		return nil, fmt.Errorf("microvm.hypervisor is %.40q, and Blixard supports cloud-hypervisor, firecracker and qemu", c.Hypervisor)
	}

	record := &blixardv1.MicrovmConfig{
		Hypervisor:        hypervisor,
		Vcpus:             c.VCPUs,
		MemoryBytes:       inBytes(c.MemoryMiB),
		DiskBytes:         inBytes(c.DiskMiB),
		Stateless:         c.Stateless,
		OtherStorage:      c.OtherStorage,
		HostCredentials:   c.HostCredentials,
		HasInterfaces:     c.HasInterfaces,
		HostInterfaces:    c.HostInterfaces,
		HostLinks:         c.HostLinks,
		NeedsBridgeHelper: c.NeedsBridgeHelper,
		VsockCid:          c.VsockCID,
		PciDevices:        c.PCIDevices,
		SharesStore:       c.SharesStore,
		Activation:        c.Activation,
	}
	for _, v := range c.Volumes {
		record.Volumes = append(record.Volumes, &blixardv1.MicrovmVolume{Image: v.Image, SizeBytes: inBytes(v.SizeMiB)})
	}
	for _, m := range c.Mounts {
		record.Mounts = append(record.Mounts, m.record())
	}
	for _, p := range c.Ports {
		record.Ports = append(record.Ports, p.record())
	}

	for _, imported := range imports {
		if err := c.addImport(record, imported); err != nil {
			return nil, err
		}
	}
	return record, nil
}

// addImport adds the volume of an import to record, if the evaluation has applied the import.
func (c *Config) addImport(record *blixardv1.MicrovmConfig, imported *blixardv1.ImportedPath) error {
	source := path.Clean(imported.Path)
	hasSource := func(m mount) bool { return m.Source == source }

	// With the mount still in place, the guest would use the host's stale data instead of the volume.
	if slices.ContainsFunc(c.Mounts, hasSource) {
		if err := CheckImport(record, source); err != nil {
			return err
		}
		return fmt.Errorf("%s can't become the volume %s, because the flake has a volume with that name: "+
			"rename the image in microvm.volumes", source, imported.Image)
	}

	i := slices.IndexFunc(c.Imported, hasSource)
	if i < 0 {
		return nil
	}
	sizeMiB := imported.SizeBytes / blixardv1.MiB
	if imported.SizeBytes%blixardv1.MiB != 0 {
		sizeMiB++
	}
	record.DiskBytes = inBytes(record.DiskMiB() + sizeMiB)
	volume := &blixardv1.MicrovmVolume{Image: imported.Image, SizeBytes: inBytes(sizeMiB), Origin: c.Imported[i].record()}
	for _, inner := range c.Imported[i].Inner {
		volume.InnerShares = append(volume.InnerShares, inner.record())
	}
	record.Volumes = append(record.Volumes, volume)
	return nil
}

// CheckImport returns an error unless a path is a mount of a VM that can become a volume, or has become one.
func CheckImport(config *blixardv1.MicrovmConfig, name string) error {
	source := path.Clean(name)
	if config == nil {
		return fmt.Errorf("%s can't become a volume, because the VM is a package that is a runner: name its NixOS configuration", source)
	}
	if config.VolumeFrom(source) != nil {
		return nil
	}
	if strings.HasPrefix(source+"/", "/nix/store/") {
		return errors.New("the Nix store can't become a volume, and needs none, because each host has its own")
	}

	var sources []string
	for _, m := range config.Mounts {
		if m.Source != source {
			sources = append(sources, m.Source)
			continue
		}
		if outer := config.OuterShare(source); outer != nil {
			return fmt.Errorf("%s can't become a volume by itself, because it is inside of the share %s: "+
				"import that share, and both become one disk", source, outer.Source)
		}
		if why := WhyNotImportable(m); why != "" {
			return fmt.Errorf("%s can't become a volume, because %s", source, why)
		}
		return nil
	}

	if len(sources) == 0 {
		return fmt.Errorf("%s is not a share or an image of the VM, which has none outside of its directory and the Nix store", source)
	}
	return fmt.Errorf("%s is not a share or an image of the VM, which has %s", source, strings.Join(sources, ", "))
}

// WhyNotImportable returns why a mount can't become a volume, as a clause about it, or "" if it can.
func WhyNotImportable(m *blixardv1.MicrovmMount) string {
	switch m.GetObstacle() {
	case blixardv1.ImportObstacle_IMPORT_OBSTACLE_UNSPECIFIED:
		return ""
	case blixardv1.ImportObstacle_IMPORT_OBSTACLE_READ_ONLY:
		return "it is read-only, and a volume would not follow the host's changes"
	case blixardv1.ImportObstacle_IMPORT_OBSTACLE_NESTED:
		return "it is inside of another share of the VM, or contains an image, or a share that a bind mount can't replace"
	case blixardv1.ImportObstacle_IMPORT_OBSTACLE_MOUNTED_TWICE:
		return "the VM mounts it twice"
	case blixardv1.ImportObstacle_IMPORT_OBSTACLE_MAPPED_OWNERS:
		return "the owners of its files are mapped, by 9p's securityModel or by arguments of virtiofsd"
	case blixardv1.ImportObstacle_IMPORT_OBSTACLE_DEVICE:
		return "it is a device"
	case blixardv1.ImportObstacle_IMPORT_OBSTACLE_NOT_RAW:
		return "it is not a raw image"
	}
	return "of a reason that this version of Blixard does not know"
}

func (m mount) record() *blixardv1.MicrovmMount {
	return &blixardv1.MicrovmMount{
		Source:     m.Source,
		Kind:       blixardv1.MountKind(blixardv1.MountKind_value[enumName("MOUNT_KIND", m.Kind)]),
		MountPoint: m.MountPoint,
		ReadOnly:   m.ReadOnly,
		Obstacle:   blixardv1.ImportObstacle(blixardv1.ImportObstacle_value[enumName("IMPORT_OBSTACLE", m.Obstacle)]),
	}
}

func (p port) record() *blixardv1.PortForward {
	protocol := blixardv1.Protocol_PROTOCOL_TCP
	if p.UDP {
		protocol = blixardv1.Protocol_PROTOCOL_UDP
	}
	return &blixardv1.PortForward{Address: p.Address, HostPort: p.Host, GuestPort: p.Guest, Protocol: protocol}
}

// enumName returns the name in the API of a value such as "cloud-hypervisor".
func enumName(prefix, value string) string {
	return prefix + "_" + strings.ToUpper(strings.ReplaceAll(value, "-", "_"))
}

// inBytes converts a size that a flake has chosen. A huge one must stay too large for a spec, and not wrap around.
func inBytes(mib uint64) uint64 { return min(mib, math.MaxUint64/blixardv1.MiB) * blixardv1.MiB }

package container

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"github.com/blixard/blixard/vmm/guest/agent"
	"github.com/blixard/blixard/vmm/guest/boot"
)

// ConfigFile is the path of the configuration in the initramfs.
const ConfigFile = "blixard/program.json"

// The channels that a guest with a program writes to. The VM's shim stores their data, so nothing is
// lost while no daemon runs. With vsock, the shim listens, and confirms the data: see shim.Log.
var (
	// LogPort receives the output of the program.
	LogPort = agent.Channel{Name: "org.blixard.log", Vsock: 2}
	// ExitPort receives the end of the program: an agent.Exit in JSON.
	ExitPort = agent.Channel{Name: "org.blixard.exit", Vsock: 3}
)

// Config describes the containers that a guest runs.
type Config struct {
	// VM is the name of the VM, for the errors of the agents of 0.1.0.
	VM string `json:"vm,omitempty"`
	// Containers has either one without a name, or those of a pod.
	Containers []*Container `json:"containers"`
	// Nets are the interfaces of all containers, in the order of the host.
	Nets []boot.Net `json:"nets,omitempty"`
	// StopGrace is the time between the power button and the end of the VM.
	StopGrace time.Duration `json:"stop_grace,omitempty"`
	// Token begins each vsock connection of LogPort and ExitPort. No program can read this file.
	Token string `json:"token,omitempty"`
}

// IsPod reports whether the host starts the containers, and the guest outlives them.
func (c *Config) IsPod() bool { return c.Containers[0].InPod() }

// Span is the part of a VM's list that belongs to one container.
type Span struct {
	First int `json:"first"`
	Count int `json:"count"`
}

// PartOf returns the entries of a list in a span, as far as the list has them.
func PartOf[T any](list []T, span Span) []T {
	return list[min(span.First, len(list)):min(span.First+span.Count, len(list))]
}

// Container describes a program with its surroundings.
type Container struct {
	// Name is empty for the only container of a VM.
	Name string `json:"name,omitempty"`
	// Image is the name of the disk with the root directory.
	Image    string   `json:"image"`
	Hostname string   `json:"hostname"`
	Argv     []string `json:"argv"`
	Env      []string `json:"env,omitempty"` // NAME=VALUE
	// Dir is absolute; empty: /.
	Dir string `json:"dir,omitempty"`
	// User is USER, UID, USER:GROUP or UID:GID; empty: root.
	User string `json:"user,omitempty"`
	// StopSignal asks the program to end, such as SIGQUIT; empty: SIGTERM.
	StopSignal string `json:"stop_signal,omitempty"`
	// StopGrace is the time between that signal and SIGKILL, after the power button.
	StopGrace time.Duration `json:"stop_grace,omitempty"`
	// Terminal gives the program a terminal.
	Terminal bool `json:"terminal,omitempty"`
	// KeepInput keeps the input of the program open without a client.
	KeepInput bool `json:"keep_input,omitempty"`
	// AwaitClient delays the start of the program until a client attaches, at most a minute.
	AwaitClient bool    `json:"await_client,omitempty"`
	Mounts      []Mount `json:"mounts,omitempty"`
	// WritableLayers has the number of the writable layer, and then those of the layers that are kept for a rollback (default: 0).
	WritableLayers []uint64 `json:"writable_layers,omitempty"`
	// RawDisks are the disks that the program gets as devices.
	RawDisks []Disk `json:"raw_disks,omitempty"`
	// Secrets is a part of those that the host sends after the boot. This file is on the host's disk, so it has none.
	Secrets Span `json:"secrets,omitzero"`
	// Nets is the part of Config.Nets that belongs to NetworkOf.
	Nets Span `json:"nets,omitzero"`
	// HostDomains are the search domains of the host.
	HostDomains []string `json:"host_domains,omitempty"`

	// The containers that own the namespaces of this one, which is usually that owner itself.
	NetworkOf string `json:"network_of,omitempty"`
	PIDOf     string `json:"pid_of,omitempty"`
	IPCOf     string `json:"ipc_of,omitempty"`
	// Needs are the containers that stop after this one when the VM stops, and Depth is the length of their longest chain.
	Needs []string `json:"needs,omitempty"`
	Depth int      `json:"depth,omitempty"`

	Options
}

// InPod reports whether the container has a name, and all kinds of namespaces.
func (c *Container) InPod() bool { return c.Name != "" }

// AddressedNets returns those of a VM's interfaces that the container uses, and that have an address.
func (c *Container) AddressedNets(all []boot.Net) []boot.Net {
	return slices.DeleteFunc(slices.Clone(PartOf(all, c.Nets)), func(n boot.Net) bool { return !n.Addr.IsValid() })
}

// Options are the parsed GuestOptions of a spec.
type Options struct {
	// FixedHostname is set if the host name is not the name of the VM.
	FixedHostname bool   `json:"fixed_hostname,omitempty"`
	DomainName    string `json:"domain_name,omitempty"`
	// ExtraHosts are addresses with their names. An empty address stands for the gateway.
	ExtraHosts [][2]string `json:"extra_hosts,omitempty"`
	DNS        []string    `json:"dns,omitempty"`
	DNSSearch  []string    `json:"dns_search,omitempty"`
	DNSOptions []string    `json:"dns_options,omitempty"`
	ReadOnly   bool        `json:"read_only,omitempty"`
	ShmBytes   uint64      `json:"shm_bytes,omitempty"`
	Init       bool        `json:"init,omitempty"`
	Groups     []string    `json:"groups,omitempty"`
	// Sysctls are names with their values.
	Sysctls [][2]string `json:"sysctls,omitempty"`
	Limits  Limits      `json:"limits,omitzero"`
	// Confined keeps a container of a pod from the devices and settings of the kernel.
	Confined bool `json:"confined,omitempty"`
	// Devices are the paths of further devices that a confined container may open.
	Devices []string `json:"devices,omitempty"`
}

// Limits apply to the program and to each command beside it.
type Limits struct {
	Resources           map[int]syscall.Rlimit `json:"resources,omitempty"`
	DroppedCapabilities uint64                 `json:"dropped_capabilities,omitempty"` // a bit for each
	NoNewPrivileges     bool                   `json:"no_new_privileges,omitempty"`
	Pids                uint32                 `json:"pids,omitempty"` // processes and threads of all together
	// Filter is an array of struct sock_filter for seccomp(2); empty: all system calls are allowed.
	Filter []byte `json:"filter,omitempty"`

	// These limits exist only in a pod. 0 means none, or the default weight.
	MemoryBytes   uint64 `json:"memory_bytes,omitempty"`
	ReservedBytes uint64 `json:"reserved_bytes,omitempty"`
	CPUs          uint32 `json:"cpus,omitempty"`
	CPUShares     uint32 `json:"cpu_shares,omitempty"`
}

// Tmpfs has the arguments of mount(2) for a file system in memory.
type Tmpfs struct {
	Flags uint32 `json:"flags"`
	Data  string `json:"data"`
}

// Mount is a volume, a directory of the host, a tmpfs or another path. One of Bind, Tmpfs, Disk and Share is set.
type Mount struct {
	// Bind is a file or a directory in the program's root.
	Bind  string `json:"bind,omitempty"`
	Tmpfs *Tmpfs `json:"tmpfs,omitempty"`
	// Disk is the name of a disk.
	Disk string `json:"disk,omitempty"`
	// Volume is the name of the volume on that disk, for errors.
	Volume string `json:"volume,omitempty"`
	// Share is the tag of a directory that virtiofs shares.
	Share    string `json:"share,omitempty"`
	Path     string `json:"path"` // absolute, in the program's root
	ReadOnly bool   `json:"read_only,omitempty"`
	// Subpath is the part of a volume or a share that is mounted; empty: all of it.
	Subpath string `json:"subpath,omitempty"`
	// NoCopy leaves an empty volume empty.
	NoCopy bool `json:"no_copy,omitempty"`
	// Sync makes each write to the volume durable before it returns.
	Sync bool `json:"sync,omitempty"`
	// Content mounts only the file or directory abi.ContentName. The disk then has EROFS.
	Content bool `json:"content,omitempty"`
}

// Read reads the configuration below a root directory. The error is os.ErrNotExist in a guest that
// runs no program.
func Read(root string) (*Config, error) {
	b, err := os.ReadFile(filepath.Join(root, ConfigFile))
	if err != nil {
		return nil, fmt.Errorf("read the configuration of the container: %w", err)
	}
	c := new(Config)
	if err := json.Unmarshal(b, c); err != nil {
		return nil, fmt.Errorf("decode %s: %w", ConfigFile, err)
	}
	if len(c.Containers) == 0 {
		return nil, fmt.Errorf("%s has no container", ConfigFile)
	}
	return c, nil
}

// Encode returns the content of ConfigFile.
func (c *Config) Encode() []byte {
	b, err := json.Marshal(c)
	if err != nil {
		panic(err) // strings and booleans
	}
	return b
}

// Package container prepares the files of a container image in a guest.
//
// The guest boots from an initramfs, to which its host has appended an archive with the file
// blixard/program.json: a Config. The root directory of the program is an overlay:
//
//	/blixard/root     what the program sees
//	/blixard/layer    the disk "writable-layer": ext4, with all that the program writes
//	/blixard/image    the disk "root": EROFS, read-only
//
// The agent and the kernel's modules are in /dev/.blixard, where the kernel finds them after the change of the root.
package container

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"github.com/blixard/blixard/vmm/guest/agent"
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

// Config describes the program that a guest runs.
type Config struct {
	Hostname string   `json:"hostname"`
	Argv     []string `json:"argv"`
	Env      []string `json:"env,omitempty"` // NAME=VALUE
	// Dir is absolute; empty: /.
	Dir string `json:"dir,omitempty"`
	// User is USER, UID, USER:GROUP or UID:GID; empty: root.
	User string `json:"user,omitempty"`
	// StopSignal asks the program to end, such as SIGQUIT; empty: SIGTERM.
	StopSignal string `json:"stop_signal,omitempty"`
	// StopGrace is the time between the power button and the end of the VM.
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
	// AwaitSecrets delays the start of the program until the host has sent its secrets. This file is on the host's disk, so it has none.
	AwaitSecrets bool `json:"await_secrets,omitempty"`
	// HostDomains are the search domains of the host.
	HostDomains []string `json:"host_domains,omitempty"`
	// Token begins each vsock connection of LogPort and ExitPort. The program can't read this file.
	Token string `json:"token,omitempty"`

	Options

	layer *os.File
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
}

// Limits apply to the program and to each command beside it.
type Limits struct {
	Resources           map[int]syscall.Rlimit `json:"resources,omitempty"`
	DroppedCapabilities uint64                 `json:"dropped_capabilities,omitempty"` // a bit for each
	NoNewPrivileges     bool                   `json:"no_new_privileges,omitempty"`
	Pids                uint32                 `json:"pids,omitempty"` // processes and threads of all together
}

// IsZero reports whether there are no limits.
func (l Limits) IsZero() bool {
	return len(l.Resources) == 0 &&
		l.DroppedCapabilities == 0 &&
		!l.NoNewPrivileges &&
		l.Pids == 0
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
	// Disk is the name of a disk. One without a file system gets one.
	Disk string `json:"disk,omitempty"`
	// Share is the tag of a directory that virtiofs shares.
	Share    string `json:"share,omitempty"`
	Path     string `json:"path"` // absolute, in the program's root
	ReadOnly bool   `json:"read_only,omitempty"`
	// NoCopy leaves an empty volume empty.
	NoCopy bool `json:"no_copy,omitempty"`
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

package host

import (
	"cmp"
	"context"
	"maps"
	"os"
	"slices"
	"strings"

	"github.com/alecthomas/kong"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/daemon"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/cmd/blixard/local"
	"github.com/blixard/blixard/cmd/blixard/version"
	"github.com/blixard/blixard/rpc/deploy/specfile"
	"github.com/blixard/blixard/vmm/driver/kvm"
	"github.com/blixard/blixard/vmm/executor"
)

// ServeCmd is 'blixard serve'. A flag overrides the environment, which overrides the configuration file.
type ServeCmd struct {
	Config       string            `short:"c" env:"BLIXARD_CONFIG" placeholder:"FILE" help:"${config_help}"`
	Name         string            `env:"BLIXARD_NAME" placeholder:"NAME" help:"Name of the node (default: the host name)."`
	DataDir      string            `env:"BLIXARD_DATA_DIR" placeholder:"DIR" help:"${data_dir_help}"`
	RunDir       string            `env:"BLIXARD_RUN_DIR" placeholder:"DIR" help:"${run_dir_help}"`
	CacheDir     string            `env:"BLIXARD_CACHE_DIR" placeholder:"DIR" help:"Directory for files that can be recreated (default DATA_DIR/cache)."`
	Listen       string            `env:"BLIXARD_LISTEN" placeholder:"HOST:PORT" help:"${listen_help}"`
	Advertise    string            `env:"BLIXARD_ADVERTISE" placeholder:"HOST:PORT" help:"${advertise_help}"`
	Moved        bool              `env:"BLIXARD_MOVED" help:"Confirm that this server has a new address and is not a clone, if the others have no quorum."`
	MovedServers []string          `env:"BLIXARD_MOVED_SERVERS" placeholder:"HOST:PORT" help:"New addresses of the servers, if they have moved too."`
	Role         []string          `env:"BLIXARD_ROLES" placeholder:"ROLE" help:"server, host or both (default both; on arm64, server)."`
	Vcpus        uint32            `env:"BLIXARD_VCPUS" placeholder:"N" help:"vCPUs available to VMs (default: all)."`
	Memory       specfile.Size     `env:"BLIXARD_MEMORY" placeholder:"SIZE" help:"Memory available to VMs, such as 64GiB (default: all except a reserve)."`
	Disk         specfile.Size     `env:"BLIXARD_DISK" placeholder:"SIZE" help:"Disk space available to VMs, such as 64GiB (default: the free space)."`
	Label        map[string]string `env:"BLIXARD_LABELS" mapsep:"," placeholder:"KEY=VALUE" help:"Label that VMs can require. Repeatable."`
	Device       []string          `env:"BLIXARD_DEVICES" placeholder:"KIND=ADDRESS" help:"PCI device that VMs may take from the host (gpu=0000:65:00.0). Repeatable."`
	Cgroup       string            `env:"BLIXARD_CGROUP" placeholder:"DIR" help:"${cgroup_help}"`
	TemplateDir  string            `env:"BLIXARD_TEMPLATE_DIR" placeholder:"DIR" help:"Directory of templates (default: in the data directory)."`
	GuestNice    *int              `env:"BLIXARD_GUEST_NICE" placeholder:"0-19" help:"How much lower the CPU priority of guests is (default 5)."`
	VMUsers      string            `name:"vm-users" env:"BLIXARD_VM_USERS" placeholder:"FIRST-LAST" help:"${vm_users_help}"`
	Jailer       string            `env:"BLIXARD_JAILER" placeholder:"FILE" help:"Firecracker's jailer program, or none (default: jailer in PATH, if root)."`
	KVM          string            `name:"kvm" env:"BLIXARD_KVM" placeholder:"auto|yes|no" help:"${kvm_help}"`
	Network      string            `name:"network-mode" env:"BLIXARD_NETWORK_MODE" placeholder:"auto|root|rootless" help:"${network_mode_help}"`
	Nix          string            `env:"BLIXARD_NIX" placeholder:"FILE" help:"Nix program that builds NixOS VMs (default: nix in PATH)."`
	Allow        []string          `env:"BLIXARD_ALLOW" placeholder:"KIND" help:"${allow_help}"`
	Init         bool              `env:"BLIXARD_INIT" hidden:"" help:"Create a cluster of only this node, unless the node is in one."`
	AllowPath    []string          `env:"BLIXARD_ALLOW_PATHS" placeholder:"DIR" help:"Directory that VMs may share. Repeatable."`
	SharedPath   []string          `env:"BLIXARD_SHARED_PATHS" placeholder:"DIR" help:"Directory with the same files on all hosts that name it; if VMs write it, one file system. Repeatable."`
	AllowInput   []string          `env:"BLIXARD_ALLOW_INPUTS" placeholder:"PATH|HOST" help:"${allow_input_help}"`
	Registry     []string          `env:"BLIXARD_REGISTRIES" placeholder:"HOST[:PORT]" help:"${registry_help}"`
	Mirror       map[string]string `name:"registry-mirror" env:"BLIXARD_REGISTRY_MIRRORS" mapsep:"," placeholder:"REGISTRY=HOST" help:"${mirror_help}"`
	LogLevel     string            `env:"BLIXARD_LOG_LEVEL" placeholder:"LEVEL" help:"Log level: debug, info, warn or error (default info)."`
	LogFormat    string            `env:"BLIXARD_LOG_FORMAT" placeholder:"FORMAT" help:"Log format: text or json (default text)."`
}

// LongHelp has the help texts that don't fit in the line of their flag.
var LongHelp = kong.Vars{
	"config_help":       "Configuration file (default without --data-dir: /etc/blixard/blixard.toml, or ~/.config/blixard/blixard.toml).",
	"data_dir_help":     "Directory for persistent data (default /var/lib/blixard, or ~/.local/share/blixard without root).",
	"run_dir_help":      "Directory for sockets and runtime files; use a short path in memory (default /run/blixard).",
	"listen_help":       "Address to listen on (default none: only cluster init, cluster join and invitations open a port).",
	"advertise_help":    "Address or DNS name that other nodes use to reach this one (default: --listen).",
	"cgroup_help":       "Parent cgroup of VMs, or none (default: the one delegated by systemd, or the root).",
	"vm_users_help":     "User ids for hypervisor processes: a range, one user name, or none (default 1900000000-1900009999, if root).",
	"kvm_help":          "Run VMs with KVM: auto tests its speed, yes requires it without a test (default auto).",
	"network_mode_help": "Connect VMs by the kernel's routes and nftables (root), or only by sockets (default auto: root if possible).",
	"allow_help":        "VMs that may run programs on this host: process, nix or both (default: neither).",
	"allow_input_help":  "Path or internal server that flakes may use as an input, or any. Repeatable.",
	"registry_help":     "Registry that may have a private address, and may lack TLS. Repeatable.",
	"mirror_help":       "Mirror to ask before a registry (docker.io=mirror.example.org). Repeatable.",
}

// BeforeReset gives this machine's node the environment of its service, before kong reads the environment.
func (c *ServeCmd) BeforeReset(k *kong.Context) error {
	hasDataDirFlag := slices.ContainsFunc(k.Path, func(p *kong.Path) bool { return p.Flag != nil && p.Flag.Name == "data-dir" })
	if hasDataDirFlag || os.Getenv("BLIXARD_DATA_DIR") != "" {
		return nil
	}
	return local.LoadSettings()
}

func (c *ServeCmd) Run(ctx context.Context, g *cmdclient.Flags, t *output.Terminal) error {
	cfg, err := c.loadConfig(g)
	if err != nil {
		return err
	}
	return daemon.RunDaemon(ctx, cfg, t.Err)
}

// loadConfig reads the configuration file, applies the environment and the flags (which kong has
// merged), and fills in defaults.
func (c *ServeCmd) loadConfig(g *cmdclient.Flags) (*daemon.Config, error) {
	cfg := &daemon.Config{Version: version.String()}
	if c.DataDir == "" {
		c.Config = cmp.Or(c.Config, daemon.DefaultConfigFile())
	}
	if err := daemon.ReadConfig(c.Config, cfg); err != nil {
		return nil, err
	}

	hasTLSFlag := g.TLSCert != "" || g.TLSKey != "" || g.TLSCA != ""
	if hasTLSFlag {
		return nil, failure.Usagef("a node gets its certificate from its cluster, not from --tls-cert: 'blixard cluster init --ca FILE' uses your own CA")
	}

	// The store remembers the values of the file, so it is created before the flags add theirs.
	cfg.AllowStore = allowStore{cfg: cfg, allow: cfg.Allow, inputs: cfg.Nix.AllowInputs}
	c.overrideValues(cfg)
	c.extendCollections(cfg)

	if err := cfg.Defaults(); err != nil {
		return nil, err
	}
	return cfg, cfg.Validate()
}

// overrideValues applies the flags that replace a value of the configuration file.
func (c *ServeCmd) overrideValues(cfg *daemon.Config) {
	daemon.Set(&cfg.Name, c.Name)
	daemon.Set(&cfg.DataDir, c.DataDir)
	daemon.Set(&cfg.RunDir, c.RunDir)
	daemon.Set(&cfg.CacheDir, c.CacheDir)
	daemon.Set(&cfg.Log.Level, c.LogLevel)
	daemon.Set(&cfg.Log.Format, c.LogFormat)

	// The node in its cluster.
	daemon.Set(&cfg.Listen, c.Listen)
	daemon.Set(&cfg.Advertise, c.Advertise)
	cfg.Moved = c.Moved
	cfg.Servers = c.MovedServers
	cfg.Init = c.Init
	if len(c.Role) > 0 {
		cfg.Roles = c.Role
	}

	// How the node runs VMs.
	daemon.Set(&cfg.Capacity.Vcpus, c.Vcpus)
	daemon.Set(&cfg.Capacity.Memory, c.Memory)
	daemon.Set(&cfg.Capacity.Disk, c.Disk)
	daemon.Set(&cfg.Cgroup, c.Cgroup)
	daemon.Set(&cfg.TemplateDir, c.TemplateDir)
	daemon.Set(&cfg.GuestNice, c.GuestNice)
	daemon.Set(&cfg.VMUsers, c.VMUsers)
	daemon.Set(&cfg.Jailer, c.Jailer)
	daemon.Set(&cfg.KVM, kvm.Use(c.KVM))
	daemon.Set(&cfg.NetworkMode, executor.NetworkMode(c.Network))
	daemon.Set(&cfg.Nix.Path, c.Nix)
}

// extendCollections applies the flags that add to a list or a map of the configuration file.
func (c *ServeCmd) extendCollections(cfg *daemon.Config) {
	cfg.Allow = append(cfg.Allow, c.Allow...)
	cfg.Nix.AllowInputs = append(cfg.Nix.AllowInputs, c.AllowInput...)
	cfg.SharedPaths = append(cfg.SharedPaths, c.SharedPath...)
	cfg.Registries = append(cfg.Registries, c.Registry...)
	for _, path := range c.AllowPath {
		if !slices.Contains(cfg.AllowPaths, path) {
			cfg.AllowPaths = append(cfg.AllowPaths, path)
		}
	}

	if len(c.Label) > 0 {
		labels := map[string]string{}
		maps.Copy(labels, cfg.Labels)
		maps.Copy(labels, c.Label)
		cfg.Labels = labels
	}

	if len(c.Mirror) > 0 {
		mirrors := map[string]string{}
		maps.Copy(mirrors, cfg.RegistryMirrors)
		maps.Copy(mirrors, c.Mirror)
		cfg.RegistryMirrors = mirrors
	}

	for _, device := range c.Device {
		kind, address, _ := strings.Cut(device, "=")
		if cfg.Devices == nil {
			cfg.Devices = map[string][]string{}
		}
		if !slices.Contains(cfg.Devices[kind], address) {
			cfg.Devices[kind] = append(cfg.Devices[kind], address)
		}
	}
}

// allowStore implements daemon.AllowStore with the settings of the node of this machine.
type allowStore struct {
	cfg *daemon.Config
	// allow and inputs are the values of the configuration file, which always apply.
	allow, inputs []string
}

func (a allowStore) machine() *local.Machine {
	return local.NewMachine(a.cfg.DataDir, a.cfg.RunDir, local.Output{})
}

func (a allowStore) IsUsed() bool { return a.machine().UsesSettings(context.Background()) }

func (a allowStore) Replace(allow, inputs []string) error {
	if err := a.machine().StoreFlags(cmdclient.Demand{Allow: allow, AllowInputs: inputs}); err != nil {
		return err
	}
	a.cfg.Allow = slices.Concat(a.allow, allow)
	a.cfg.Nix.AllowInputs = slices.Concat(a.inputs, inputs)
	return nil
}

package local

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/daemon"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/socket"
	"github.com/blixard/blixard/vmm/ctxtime"
	"github.com/blixard/blixard/vmm/durable"
)

// Machine is the node that commands start on demand. The node listens only on a Unix socket until it joins
// a cluster or invites another node.
//
//	DATA/local.json   exists once the node was started; see machineState
//	DATA/local.lock   held by the command that starts or stops the node
//	DATA/local.log    the log of the daemon, unless systemd runs it
//	DATA/local.env    the settings of a node outside the configured directories
type Machine struct {
	Node *Node
	// Service is nil if the node can't be a service.
	Service *Service
	// Config is the content of ConfigFile, with defaults. ConfigError is why that file can't be used.
	Config      daemon.Config
	ConfigFile  string // empty without a file
	ConfigError error
	// SettingsFile has the environment variables of the daemon.
	SettingsFile string

	dataDir, runDir string // the arguments of NewMachine
	out             Output
}

// machineState is DATA/local.json.
type machineState struct {
	// Down is true after 'blixard node stop'. Otherwise, the next command starts a node that does not
	// run, as after a reboot.
	Down bool `json:"down"`
	// Starting is true while a command starts VMs again. After an interruption, the next command continues.
	Starting bool `json:"starting,omitempty"`
	// VMs are the uids of the VMs that 'blixard node stop' has stopped, by name.
	VMs map[string]string `json:"vms,omitempty"`
}

// settingsOf returns the flags of a demand as variables. The values are sorted, so that they can be compared.
func settingsOf(demand cmdclient.Demand) settings {
	return settings{allowVariable: joinSorted(demand.Allow), allowInputsVariable: joinSorted(demand.AllowInputs)}
}

func joinSorted(values []string) string {
	sorted := slices.Sorted(slices.Values(values))
	return strings.Join(sorted, ",")
}

// SystemSocket is the socket of a daemon that root has started.
const SystemSocket = "/run/blixard/" + socket.Name

// NewMachine returns the node in dataDir and runDir. An empty path stands for that of the node's configuration.
func NewMachine(dataDir, runDir string, out Output) *Machine {
	m := &Machine{Node: &Node{Detached: true}, dataDir: dataDir, runDir: runDir, out: out}
	m.configure()
	return m
}

// SystemMachine returns root's node, as far as a normal user can see it.
func SystemMachine() *Machine {
	m := &Machine{
		Config:       daemon.Config{DataDir: daemon.SystemDataDir, RunDir: filepath.Dir(SystemSocket)},
		SettingsFile: filepath.Join(daemon.SystemConfigDir, settingsName),
	}

	configFile := filepath.Join(daemon.SystemConfigDir, daemon.ConfigName)
	if unix.Access(configFile, unix.R_OK) == nil {
		m.ConfigFile = configFile
	}
	m.ConfigError = daemon.ReadConfig(m.ConfigFile, &m.Config)
	m.applyDefaults()

	m.Node = &Node{DataDir: m.Config.DataDir, RunDir: m.Config.RunDir}
	if hasSystemd() {
		m.Service = &Service{}
	}
	return m
}

// Setting returns the value that the next start would give a variable of serve, or else the configured value.
func (m *Machine) Setting(variable, configured string) string {
	stored, _ := readSettings(m.SettingsFile) // start reports the error
	return cmp.Or(stored.withCallers()[variable], configured)
}

// UsesSettings reports whether the node gets its environment from SettingsFile.
func (m *Machine) UsesSettings(ctx context.Context) bool {
	hasStarted := m.Exists() || m.Service.IsActive(ctx)
	return hasStarted && !m.isDeclaredService()
}

// isDeclaredService reports whether the configuration of the system determines the daemon's settings, as on NixOS.
func (m *Machine) isDeclaredService() bool {
	return m.Service.isUsable() && m.Service.isDeclared()
}

// StoredFlags returns the stored values of --allow and --allow-input, as flags.
func (m *Machine) StoredFlags() []string {
	stored, _ := readSettings(m.SettingsFile) // start reports the error
	demand := cmdclient.Demand{Allow: stored.list(allowVariable), AllowInputs: stored.list(allowInputsVariable)}
	return demand.Flags()
}

// StoreFlags replaces the stored values of --allow and --allow-input with those of a demand.
func (m *Machine) StoreFlags(demand cmdclient.Demand) error {
	stored, err := readSettings(m.SettingsFile)
	if err != nil {
		return err
	}
	maps.Copy(stored, settingsOf(demand))
	return stored.write(m.SettingsFile)
}

// hasStoredFlags reports whether the stored values of --allow and --allow-input are those of a demand.
func (m *Machine) hasStoredFlags(demand cmdclient.Demand) bool {
	stored, _ := readSettings(m.SettingsFile) // start reports the error
	for name, value := range settingsOf(demand) {
		if stored[name] != value {
			return false
		}
	}
	return true
}

// IsRunning reports whether the node's daemon accepts connections of this user.
func (m *Machine) IsRunning() bool { return isListening(m.Node.socketPath()) }

// configure finds the node's directories as serve does. Only the node in the configured directories can be the service.
func (m *Machine) configure() {
	m.readUserConfig()

	hasOtherDataDir := m.dataDir != "" && m.dataDir != m.Config.DataDir
	hasOtherRunDir := m.runDir != "" && m.runDir != m.Config.RunDir
	if hasOtherDataDir || hasOtherRunDir {
		m.readSeparateConfig()
	}

	m.Node.DataDir = m.Config.DataDir
	m.Node.RunDir = m.Config.RunDir
	m.Node.LogFile = filepath.Join(m.Config.DataDir, "local.log")
}

// readUserConfig reads the configuration of this user's usual node.
func (m *Machine) readUserConfig() {
	m.Service = findService()
	m.SettingsFile = defaultSettingsFile()
	stored, _ := readSettings(m.SettingsFile) // start reports the error

	m.ConfigFile = cmp.Or(os.Getenv(configVariable), stored[configVariable], daemon.DefaultConfigFile())
	m.Config = daemon.Config{}
	m.ConfigError = daemon.ReadConfig(m.ConfigFile, &m.Config)

	// The daemon gets the stored XDG_DATA_HOME, which may differ from that of this command.
	dataHome := stored[dataHomeVariable]
	usesDataHome := os.Geteuid() != 0 && filepath.IsAbs(dataHome)
	if usesDataHome && m.Config.DataDir == "" {
		m.Config.DataDir = filepath.Join(dataHome, "blixard")
	}
	m.applyDefaults()
}

// readSeparateConfig reads the configuration of a node in other directories, which shares no file with the usual node.
func (m *Machine) readSeparateConfig() {
	m.Service = nil
	m.ConfigFile = os.Getenv(configVariable)
	m.Config = daemon.Config{}
	m.ConfigError = daemon.ReadConfig(m.ConfigFile, &m.Config)

	daemon.Set(&m.Config.DataDir, m.dataDir)
	daemon.Set(&m.Config.RunDir, m.runDir)
	m.applyDefaults()
	m.SettingsFile = filepath.Join(m.Config.DataDir, "local.env")
}

// applyDefaults completes Config, also if its file is unusable, because commands still need the directories.
// ConfigError keeps the first error.
func (m *Machine) applyDefaults() {
	err := m.Config.Defaults()
	if m.ConfigError == nil {
		m.ConfigError = err
	}
}

func (m *Machine) stateFile() string { return filepath.Join(m.Node.DataDir, "local.json") }

func (m *Machine) databaseFile() string { return filepath.Join(m.Node.DataDir, daemon.DatabaseFile) }

// Exists reports whether a command has ever started the node.
func (m *Machine) Exists() bool { return exists(m.stateFile()) }

// readState returns the zero state if the file is missing or damaged. The next start or stop replaces the file.
func (m *Machine) readState() machineState {
	var state machineState
	err := readJSON(m.stateFile(), &state)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		fmt.Fprintf(m.out.Messages, "Ignoring the damaged file %s (%v). VMs that 'blixard node stop' has stopped need 'blixard start'.\n", m.stateFile(), err)
		return machineState{}
	}
	return state
}

// find returns the address of a running node that this user can use, or "".
func (m *Machine) find() string {
	for _, path := range []string{m.Node.socketPath(), SystemSocket} {
		if socket.CheckDir(filepath.Dir(path)) == nil && isListening(path) {
			return client.UnixScheme + path
		}
	}
	return ""
}

// FindOrStart returns the address of a node on this machine, and starts one if the demand allows that.
func (m *Machine) FindOrStart(ctx context.Context, demand cmdclient.Demand) (string, error) {
	var state machineState
	stateErr := readJSON(m.stateFile(), &state) // start reports a damaged file

	// A node with interrupted starts of VMs needs start, although its daemon runs.
	if address := m.find(); address != "" && !state.Starting {
		if !demand.HasFlags() {
			return address, nil
		}
		if state.Down || !m.hasStoredFlags(demand) {
			return "", demand.AlreadyRunningError()
		}
		return address, nil
	}

	if m.ConfigError != nil {
		return "", m.ConfigError
	}
	if state.Down && demand.Policy < cmdclient.StartIfExists {
		return "", &failure.Failure{
			Code: failure.ExitError,
			What: "the node of this machine is stopped",
			Next: "'blixard start VM' or 'blixard run IMAGE' starts it again; 'blixard serve' runs it in the foreground",
		}
	}
	wasNeverStarted := errors.Is(stateErr, os.ErrNotExist)
	if wasNeverStarted && demand.Policy < cmdclient.StartAlways {
		if exists(m.databaseFile()) {
			return "", m.noDaemonError()
		}
		if m.Service != nil && m.Service.IsEnabled(ctx) {
			return "", m.noDataError()
		}
		return "", noClusterError()
	}

	lock, err := m.lock(ctx)
	if err != nil {
		return "", err
	}
	defer lock.Close()
	m.configure() // another command may have started the node meanwhile
	err = m.start(ctx, demand)
	return m.Node.Socket(), err
}

// noDaemonError returns the error for a node that only 'blixard serve' has run. Other commands don't start
// such a node, because its flags are not stored.
func (m *Machine) noDaemonError() error {
	return &failure.Failure{
		Code: failure.ExitError,
		What: "the daemon of this machine is not running",
		Why:  fmt.Sprintf("%s has the data of a node, but no daemon listens on %s", m.Node.DataDir, m.Node.socketPath()),
		Next: "start its service, or 'blixard serve' with the same flags as before; then repeat the command",
	}
}

// noDataError returns the error for a machine that starts a node at boot, but lacks its data.
func (m *Machine) noDataError() error {
	return &failure.Failure{
		Code: failure.ExitError,
		What: "the node of this machine has no data in " + m.Node.DataDir,
		Why:  "its service is enabled, so the disk with that directory may not be mounted",
		Next: "mount the disk, and run 'blixard node restart'; if the data are gone, 'blixard cluster init' or 'blixard cluster join' starts a new node",
	}
}

// noClusterError returns the error for a user who has no node, and whose command starts none.
func noClusterError() error {
	if err := unix.Access(SystemSocket, unix.W_OK); errors.Is(err, unix.EACCES) {
		return &failure.Failure{
			Code: failure.ExitError,
			What: "you may not use the cluster of this machine",
			Next: "use sudo, or ask root to add you to the group " + socket.Group,
		}
	}
	return &failure.Failure{
		Code: failure.ExitError,
		What: "there is no cluster on this machine",
		Next: "'blixard cluster init' or 'blixard run IMAGE' starts one; 'blixard login TOKEN' uses another cluster",
	}
}

// Restart restarts the daemon with its current configuration, or starts it. VMs continue to run.
func (m *Machine) Restart(ctx context.Context) error {
	lock, err := m.lockExisting(ctx, "restart", "send it SIGTERM and start it again; its VMs continue to run")
	if err != nil {
		return err
	}
	defer lock.Close()
	if m.ConfigError != nil {
		return m.ConfigError
	}

	if err := m.stopDaemon(ctx); err != nil {
		return err
	}
	if err := m.start(ctx, cmdclient.Demand{NoInit: true}); err != nil {
		return err
	}

	if _, err := m.Node.Status(ctx); apierr.IsBehind(err) {
		return fmt.Errorf("the daemon has restarted, but can't run the node: %w", err)
	}
	m.awaitConfiguration(ctx)
	return nil
}

// awaitConfiguration waits until the cluster has the configuration of the restarted daemon. It only warns if that takes
// long, because the restart may be a step in the repair of a cluster without a quorum.
func (m *Machine) awaitConfiguration(ctx context.Context) {
	const timeout = 15 * time.Second
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	err := poll(ctx, []*Node{m.Node}, func() error {
		cluster, err := m.Node.Status(ctx)
		if isRefusedStatus(err) {
			return nil
		}
		if cluster.GetStatus().GetConfigurationPending() {
			return errors.New("the configuration is pending")
		}
		return err
	})
	if err != nil {
		fmt.Fprintln(m.out.Messages, "Warning: the cluster has not confirmed the configuration of this node yet, so it may still use the earlier one. "+
			"'blixard cluster status' shows whether the node reaches a leader.")
	}
}

func isListening(path string) bool {
	conn, err := net.DialTimeout("unix", path, time.Second)
	if err != nil {
		return false
	}
	conn.Close()
	return true
}

// lock keeps other commands from starting or stopping the node until the file is closed.
func (m *Machine) lock(ctx context.Context) (*os.File, error) {
	// A node whose disk is not mounted would look like a new one.
	if !exists(m.databaseFile()) {
		if err := m.Service.mount(ctx, m.Node.DataDir); err != nil {
			return nil, err
		}
	}
	if err := durable.MkdirAll(m.Node.DataDir, 0o700); err != nil {
		return nil, fmt.Errorf("create the data directory: %w", err)
	}

	for {
		f, err := tryLock(filepath.Join(m.Node.DataDir, "local.lock"))
		if !errors.Is(err, unix.EWOULDBLOCK) {
			return f, err
		}
		if !ctxtime.Sleep(ctx, 50*time.Millisecond) {
			return nil, fmt.Errorf("another command starts or stops the local cluster: %w", context.Cause(ctx))
		}
	}
}

// lockExisting locks a node that a command or systemd has started. verb is what the caller does with the node,
// and manually is how a user does that with any other node.
func (m *Machine) lockExisting(ctx context.Context, verb, manually string) (*os.File, error) {
	isService := m.Service.IsEnabled(ctx) || m.Service.IsActive(ctx)
	if isService || m.hasOwnNode() {
		return m.lock(ctx)
	}
	if m.ConfigError != nil {
		return nil, m.ConfigError
	}

	f := &failure.Failure{
		Code: failure.ExitConflict,
		What: "there is no local cluster to " + verb,
		Why:  "this command only manages a node that 'blixard cluster init', 'cluster join' or 'run' has started",
		Next: "to " + verb + " a node that 'blixard serve' has started, " + manually,
	}
	rootHasNode := !errors.Is(unix.Access(SystemSocket, unix.F_OK), unix.ENOENT)
	if rootHasNode && os.Geteuid() != 0 {
		f.Why = "the node of this machine belongs to root"
		f.Next = "repeat the command with sudo"
	}
	return nil, f
}

// hasOwnNode reports whether a command of this user has started a node that still matters. A stopped node
// without VMs doesn't while the user's other commands reach root's node.
func (m *Machine) hasOwnNode() bool {
	if !m.Exists() {
		return false
	}
	usesRootsNode := os.Geteuid() != 0 && m.find() == client.UnixScheme+SystemSocket
	return !usesRootsNode || m.Node.hasRunningVMs()
}

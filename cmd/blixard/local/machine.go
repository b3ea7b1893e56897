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

	"connectrpc.com/connect"
	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/cmd/blixard/cli/session"
	"github.com/blixard/blixard/cmd/blixard/daemon"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/cmd/blixard/packaging"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/socket"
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
	// Down is true after 'blixard down'. Otherwise, the next command starts a node that does not
	// run, as after a reboot.
	Down bool `json:"down"`
	// Starting is true while a command starts VMs again. After an interruption, the next command continues.
	Starting bool `json:"starting,omitempty"`
	// VMs are the uids of the VMs that 'blixard down' has stopped, by name.
	VMs map[string]string `json:"vms,omitempty"`
}

func settingsOf(d session.Demand) settings {
	list := func(values []string) string { return strings.Join(slices.Sorted(slices.Values(values)), ",") }
	return settings{allowVariable: list(d.Allow), allowInputsVariable: list(d.AllowInputs)}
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
	m := &Machine{Config: daemon.Config{DataDir: daemon.SystemDataDir, RunDir: filepath.Dir(SystemSocket)}}
	m.SettingsFile = filepath.Join(daemon.SystemConfigDir, settingsName)
	if file := filepath.Join(daemon.SystemConfigDir, daemon.ConfigName); unix.Access(file, unix.R_OK) == nil {
		m.ConfigFile = file
	}
	m.ConfigError = cmp.Or(daemon.ReadConfig(m.ConfigFile, &m.Config), m.Config.Defaults())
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
	return (m.Exists() || m.Service.IsActive(ctx)) && !(m.Service.isUsable() && m.Service.isDeclared())
}

// StoredFlags returns the stored values of --allow and --allow-input, as flags.
func (m *Machine) StoredFlags() []string {
	stored, _ := readSettings(m.SettingsFile) // start reports the error
	list := func(name string) []string {
		return strings.FieldsFunc(stored[name], func(r rune) bool { return r == ',' })
	}
	return session.Demand{Allow: list(allowVariable), AllowInputs: list(allowInputsVariable)}.Flags()
}

// StoreFlags replaces the stored values of --allow and --allow-input with those of a demand.
func (m *Machine) StoreFlags(d session.Demand) error {
	stored, err := readSettings(m.SettingsFile)
	if err != nil {
		return err
	}
	maps.Copy(stored, settingsOf(d))
	return stored.write(m.SettingsFile)
}

// IsRunning reports whether the node's daemon accepts connections of this user.
func (m *Machine) IsRunning() bool { return isListening(m.Node.socketPath()) }

// configure finds the node's directories as serve does. Only the node in the configured directories can be the service.
func (m *Machine) configure() {
	m.Service, m.SettingsFile, m.Config = findService(), defaultSettingsFile(), daemon.Config{}
	stored, _ := readSettings(m.SettingsFile) // start reports the error
	m.ConfigFile = cmp.Or(os.Getenv(configVariable), stored[configVariable], daemon.DefaultConfigFile())
	m.ConfigError = daemon.ReadConfig(m.ConfigFile, &m.Config)
	if home := stored[dataHomeVariable]; m.Config.DataDir == "" && filepath.IsAbs(home) && os.Geteuid() != 0 {
		m.Config.DataDir = filepath.Join(home, "blixard")
	}
	m.ConfigError = cmp.Or(m.ConfigError, m.Config.Defaults())
	if cmp.Or(m.dataDir, m.Config.DataDir) != m.Config.DataDir || cmp.Or(m.runDir, m.Config.RunDir) != m.Config.RunDir {
		m.ConfigFile = os.Getenv(configVariable)
		m.Service = nil
		m.Config = daemon.Config{}
		m.ConfigError = daemon.ReadConfig(m.ConfigFile, &m.Config)
		daemon.Set(&m.Config.DataDir, m.dataDir)
		daemon.Set(&m.Config.RunDir, m.runDir)
		m.ConfigError = cmp.Or(m.ConfigError, m.Config.Defaults())
		m.SettingsFile = filepath.Join(m.Config.DataDir, "local.env")
	}
	m.Node.RunDir = m.Config.RunDir
	m.Node.LogFile = filepath.Join(m.Config.DataDir, "local.log")
	m.Node.DataDir = m.Config.DataDir
}

func (m *Machine) stateFile() string { return filepath.Join(m.Node.DataDir, "local.json") }

func (m *Machine) databaseFile() string { return filepath.Join(m.Node.DataDir, daemon.DatabaseFile) }

// Exists reports whether a command has ever started the node.
func (m *Machine) Exists() bool { return exists(m.stateFile()) }

// readState returns the zero state if the file is missing or damaged. The next start or stop replaces the file.
func (m *Machine) readState() (state machineState) {
	if err := readJSON(m.stateFile(), &state); err != nil && !errors.Is(err, os.ErrNotExist) {
		fmt.Fprintf(m.out.Messages, "Ignoring the damaged file %s (%v). VMs that 'blixard down' has stopped need 'blixard start'.\n", m.stateFile(), err)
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
func (m *Machine) FindOrStart(ctx context.Context, demand session.Demand) (string, error) {
	var state machineState
	stateErr := readJSON(m.stateFile(), &state) // start reports a damaged file
	if address := m.find(); address != "" && !state.Starting {
		stored, _ := readSettings(m.SettingsFile)
		for name, value := range settingsOf(demand) {
			if demand.HasFlags() && (stored[name] != value || state.Down) {
				return "", demand.AlreadyRunningError()
			}
		}
		return address, nil
	}
	switch {
	case m.ConfigError != nil:
		return "", m.ConfigError
	case state.Down && demand.Policy < session.StartIfExists:
		return "", &failure.Failure{Code: failure.ExitError, What: "the node of this machine is stopped",
			Next: "'blixard start VM' or 'blixard run IMAGE' starts it again; 'blixard serve' runs it in the foreground"}
	case errors.Is(stateErr, os.ErrNotExist) && demand.Policy < session.StartAlways:
		if errors.Is(unix.Access(SystemSocket, unix.W_OK), unix.EACCES) {
			return "", &failure.Failure{Code: failure.ExitError, What: "you may not use the cluster of this machine",
				Next: "use sudo, or ask root to add you to the group " + socket.Group}
		}
		return "", &failure.Failure{Code: failure.ExitError, What: "there is no cluster on this machine",
			Next: "'blixard run IMAGE' starts one; 'blixard login TOKEN' uses another cluster"}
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

// Restart restarts the daemon with its current configuration, or starts it. VMs continue to run.
func (m *Machine) Restart(ctx context.Context) error {
	lock, err := m.lockExisting(ctx, "restart")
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
	if err := m.start(ctx, session.Demand{NoInit: true}); err != nil {
		return err
	}
	if _, err := m.Node.Status(ctx); apierr.IsBehind(err) {
		return fmt.Errorf("the daemon has restarted, but can't run the node: %w", err)
	}
	return nil
}

func isListening(path string) bool {
	c, err := net.DialTimeout("unix", path, time.Second)
	if err == nil {
		c.Close()
	}
	return err == nil
}

// lock keeps other commands from starting or stopping the node until the file is closed.
func (m *Machine) lock(ctx context.Context) (*os.File, error) {
	if err := durable.MkdirAll(m.Node.DataDir, 0o700); err != nil {
		return nil, err
	}
	for {
		f, err := tryLock(filepath.Join(m.Node.DataDir, "local.lock"))
		if !errors.Is(err, unix.EWOULDBLOCK) {
			return f, err
		}
		select {
		case <-ctx.Done():
			return nil, fmt.Errorf("another command starts or stops the local cluster: %w", context.Cause(ctx))
		case <-time.After(50 * time.Millisecond):
		}
	}
}

// lockExisting locks a node that a command or systemd has started. verb is what the caller does with the node.
func (m *Machine) lockExisting(ctx context.Context, verb string) (*os.File, error) {
	isService := m.Service.IsEnabled(ctx) || m.Service.IsActive(ctx)
	usesRoots := os.Geteuid() != 0 && m.find() == client.UnixScheme+SystemSocket // as this user's other commands do
	if isService || m.Exists() && (!usesRoots || len(m.Node.RunningVMs()) > 0) {
		return m.lock(ctx)
	}
	f := &failure.Failure{Code: failure.ExitConflict, What: "there is no local cluster to " + verb, Why: "'blixard run' has not started one on this machine",
		Next: verb + " a node of another cluster with its 'blixard serve'"}
	if os.Geteuid() != 0 && !errors.Is(unix.Access(SystemSocket, unix.F_OK), unix.ENOENT) {
		f.Why = "the node of this machine belongs to root"
		f.Next = "repeat the command with sudo"
	}
	return nil, cmp.Or[error](m.ConfigError, f)
}

// start starts the daemon, and the VMs that Down has stopped. The caller has the lock.
func (m *Machine) start(ctx context.Context, demand session.Demand) error {
	state := m.readState()
	first := !m.Exists() && !exists(m.databaseFile())
	if !m.IsRunning() {
		if err := m.startWithSettings(ctx, demand); err != nil {
			if first && m.Service.isUsable() { // a service that has never worked must not keep restarting
				err = errors.Join(err, m.Service.stop(context.WithoutCancel(ctx)), m.Service.disable(context.WithoutCancel(ctx)))
			}
			return err
		}
	}
	if err := writeJSON(m.stateFile(), machineState{Starting: len(state.VMs) > 0, VMs: state.VMs}); err != nil {
		return err
	}
	if first && demand.NoInit {
		fmt.Fprintf(m.out.Messages, "Started a node on this machine. Its data are in %s.\n", m.Node.DataDir)
	} else if first {
		fmt.Fprintf(m.out.Messages, "Started a cluster on this machine. Its data are in %s, and 'blixard down' stops it.\n", m.Node.DataDir)
	}
	if what, next := m.BootProblem(); what != "" && hasSystemd() {
		fmt.Fprintf(m.out.Messages, "Warning: %s: %s.\n", what, next)
	}
	if program, _ := os.Executable(); m.Service.isUsable() && !isTrusted(program) && m.Service.isGenerated() {
		fmt.Fprintf(m.out.Messages, "Warning: root's service runs %s, which other users can replace: install the package instead.\n", program)
	}
	if err := m.restartVMs(ctx, state.VMs); err != nil || len(state.VMs) == 0 {
		return err
	}
	return writeJSON(m.stateFile(), machineState{})
}

// BootProblem returns why the node can't start with the machine, and the remedy. Both are empty if it can.
func (m *Machine) BootProblem() (what, next string) {
	const noService = "the node is not a service, so its VMs don't start at boot"
	switch {
	case !hasSystemd():
		return noService, "let your init system run 'blixard serve', and 'blixard shutdown' before a shutdown"
	case m.Service == nil:
		return noService, "leave HOME, BLIXARD_DATA_DIR and BLIXARD_RUN_DIR at their defaults, and set data_dir in " +
			filepath.Join(daemon.ConfigDir(), daemon.ConfigName)
	case m.Service.LingerCommand() != "" && m.Service.hasManager():
		return "your VMs stop when you log out, and don't start at boot", "run '" + m.Service.LingerCommand() + "'"
	case m.Service.LingerCommand() != "":
		return noService, "run '" + m.Service.LingerCommand() + "', and then 'blixard node restart'"
	case !m.Service.isUsable():
		return noService, "set services.blixard.enable on NixOS; a user's service needs libpam-systemd"
	}
	return "", ""
}

// startWithSettings stores the settings of the demand and of the caller's environment, and starts the daemon with them.
func (m *Machine) startWithSettings(ctx context.Context, demand session.Demand) error {
	if m.Service.isUsable() && m.Service.isDeclared() {
		return m.startDaemon(ctx)
	}
	stored, err := readSettings(m.SettingsFile)
	if err != nil {
		return err
	}
	switch isNew := !exists(m.databaseFile()); {
	case demand.HasFlags() || isNew && demand.NoInit:
		maps.Copy(stored, settingsOf(demand))
	case isNew && m.Config.Allow == nil && m.Config.Nix.AllowInputs == nil: // the configuration has precedence
		maps.Copy(stored, settingsOf(session.Demand{Allow: []string{"nix", "process"}, AllowInputs: []string{"any"}}))
	}
	delete(stored, initVariable)
	next := stored.withCallers()
	if next[configVariable] == "" && m.ConfigFile != "" {
		m.Node.Flags = []string{"--config", m.ConfigFile}
	}
	if !demand.NoInit && !m.Exists() {
		next[initVariable] = "true"
	}
	if err := next.write(m.SettingsFile); err != nil {
		return err
	}
	m.Node.Env = next.environ()
	if err := m.startDaemon(ctx); err != nil {
		return errors.Join(err, stored.write(m.SettingsFile)) // the caller's variables may be the cause
	}
	delete(next, initVariable) // a node that has lost its database must not create another cluster
	return next.write(m.SettingsFile)
}

// startDaemon starts the daemon, as the service if possible, and waits until it is ready.
func (m *Machine) startDaemon(ctx context.Context) (err error) {
	m.out.Progress("starting the local cluster")
	defer m.out.Progress("")
	if m.Service != nil {
		m.Service.tryLinger(ctx)
	}
	if m.Service.isUsable() {
		err = m.Service.start(ctx)
		m.configure() // the service may have another run directory than this command
	} else {
		err = m.Node.Start()
	}
	if err == nil {
		err = m.awaitReady(ctx)
	}
	if err != nil {
		return m.startError(context.WithoutCancel(ctx), err)
	}
	return nil
}

// awaitReady waits until the daemon responds. A cluster of only this node must also be able to run VMs.
func (m *Machine) awaitReady(ctx context.Context) error {
	return poll(ctx, []*Node{m.Node}, func() error {
		c, err := m.Node.Status(ctx)
		if connect.CodeOf(err) == connect.CodePermissionDenied || apierr.IsBehind(err) {
			return nil
		}
		if s := c.GetStatus(); isOnlyNode(c) &&
			(!s.GetQuorum() || s.Nodes[0].GetStatus().GetPhase() != blixardv1.NodePhase_NODE_PHASE_READY || lacksNetwork(s.Nodes[0].GetStatus())) {
			return errors.New("the node can't run VMs yet")
		}
		return err
	})
}

// startError returns the error for a failed start, and prints the end of the daemon's log.
func (m *Machine) startError(ctx context.Context, err error) error {
	f := &failure.Failure{Code: failure.ExitError, What: "the local cluster did not start", Why: err.Error(), Next: "see " + m.Node.LogFile}
	if !m.Service.isUsable() {
		m.Node.printLogTail(m.out.Messages)
		return f
	}
	f.Next = "see " + m.Service.Command("journalctl", "-u "+packaging.DaemonUnit)
	if log, err := m.Service.run(ctx, "journalctl", "--quiet", "--lines=10", "--output=cat", "-u", packaging.DaemonUnit); err == nil {
		fmt.Fprintf(m.out.Messages, "--- the end of the log\n%s\n", log)
	}
	return f
}

// isOnlyNode reports whether the node that has answered is the only member of a cluster.
func isOnlyNode(c *blixardv1.Cluster) bool {
	nodes := c.GetStatus().GetNodes()
	return len(nodes) == 1 && nodes[0].GetName() == c.GetStatus().GetNode()
}

// restartVMs starts the VMs that 'blixard down' has stopped. A failed start is printed, and does not
// fail the command.
func (m *Machine) restartVMs(ctx context.Context, vms map[string]string) error {
	c := m.Node.Dial()
	defer c.Close()
	for name, uid := range vms {
		_, err := c.API.VM.StartVM(ctx, &blixardv1.StartVMRequest{Name: name, Uid: uid})
		if err != nil && connect.CodeOf(err) != connect.CodeNotFound {
			fmt.Fprintf(m.out.Messages, "VM %s was not started again: %q\n", name, failure.AsFailure(err).What)
		}
	}
	return ctx.Err()
}

package daemon

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/rpc/socket"
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/shim/shimclient"
	"github.com/blixard/blixard/vmm/storage/blockserver"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

const (
	// SystemConfigDir has the settings of root's node.
	SystemConfigDir = "/etc/blixard"
	// SystemDataDir is the default data directory of root's node.
	SystemDataDir = "/var/lib/blixard"
	// ConfigName is the name of the configuration file in ConfigDir.
	ConfigName = "blixard.toml"
	// DatabaseFile is the name of the node's database in the data directory.
	DatabaseFile = "blixard.db"

	// The directories of the node's key and of its images, in the data directory.
	tlsDir       = "tls"
	artifactsDir = "artifacts"
)

// ConfigDir returns the directory with the settings of this user's node. The path is %E/blixard in the systemd units.
func ConfigDir() string {
	home, err := os.UserHomeDir()
	if os.Geteuid() == 0 || err != nil {
		return SystemConfigDir
	}
	return filepath.Join(home, ".config", "blixard")
}

// DefaultConfigFile returns the configuration file of this user's node, or "" if the file is missing.
func DefaultConfigFile() string {
	path := filepath.Join(ConfigDir(), ConfigName)
	if _, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) {
		return ""
	}
	return path
}

// ReadConfig reads a configuration file into cfg. An empty path changes nothing.
func ReadConfig(path string, cfg *Config) error {
	if path == "" {
		return nil
	}

	content, err := os.ReadFile(path)
	if err != nil {
		return failure.Usagef("configuration: %v", err)
	}
	if err := ParseConfig(content, cfg); err != nil {
		return failure.Usagef("configuration: %s: %v", path, err)
	}
	return nil
}

// CheckConfig returns the first mistake in a configuration file. The result doesn't depend on the files or users of this
// machine, so that a build can check the file of another one. Flags and the environment may complete the file, so each
// setting is checked by itself.
func CheckConfig(path string) error {
	cfg := &Config{Name: "any", DataDir: SystemDataDir, RunDir: "/run/blixard"}
	if err := ReadConfig(path, cfg); err != nil {
		return err
	}
	if err := cfg.Defaults(); err != nil {
		return err
	}
	return cfg.validateValues()
}

// DefaultDataDir returns the default of Config.DataDir.
func DefaultDataDir() string {
	home, err := os.UserHomeDir()
	if os.Geteuid() == 0 || err != nil {
		return SystemDataDir
	}

	data := os.Getenv("XDG_DATA_HOME")
	if !filepath.IsAbs(data) {
		data = filepath.Join(home, ".local", "share")
	}
	return filepath.Join(data, "blixard")
}

// runDirFile, in the data directory, has the run directory of the last daemon. The default run directory
// depends on the environment, which differs between a login, cron and sudo.
const runDirFile = "run-dir"

// recordRunDir updates runDirFile. A failure is only logged, because a full disk must not stop the daemon.
func (d *daemon) recordRunDir() {
	path := filepath.Join(d.cfg.DataDir, runDirFile)
	if recorded, _ := os.ReadFile(path); string(recorded) == d.cfg.RunDir {
		return
	}
	if err := durable.WriteFile(path, []byte(d.cfg.RunDir), 0o600); err != nil {
		d.log.Warn("failed to record the run directory", "error", err)
	}
}

// runDirInUse returns the run directory of the last daemon if it still has a socket or VMs, and "" otherwise.
func runDirInUse(dataDir string) string {
	recorded, _ := os.ReadFile(filepath.Join(dataDir, runDirFile)) // missing before the first start
	dir := string(recorded)
	if !filepath.IsAbs(dir) || socket.CheckDir(dir) != nil {
		return ""
	}

	_, err := os.Stat(filepath.Join(dir, socket.Name))
	hasSocket := err == nil
	if hasSocket || len(VMDirs(dir)) > 0 {
		return dir
	}
	return ""
}

// VMDirs returns the directory of each VM in a run directory. The daemon need not be running.
func VMDirs(runDir string) []string {
	dirs, _ := filepath.Glob(filepath.Join(runDir, "*", "v", "*"))
	return dirs
}

// hasLiveVMs reports whether a VM in a run directory may still be running.
func hasLiveVMs(runDir string) bool {
	isAlive := func(dir string) bool { return !shimclient.Dead(dir) }
	hasLiveVM := func(host string) bool {
		dirs, err := hostfs.List(filepath.Join(host, "v"))
		return err != nil || slices.ContainsFunc(dirs, isAlive)
	}

	hosts, err := hostfs.List(runDir)
	return err != nil || slices.ContainsFunc(hosts, hasLiveVM)
}

// KillBlockServers kills the block servers below runDir, as a loss of power would.
func KillBlockServers(runDir string) (err error) {
	dirs, _ := filepath.Glob(filepath.Join(runDir, "*", "b"))
	for _, dir := range dirs {
		err = errors.Join(err, blockserver.Kill(dir))
	}
	return err
}

// EndRouters calls end, which is router.Leave or router.Kill, for each router below runDir.
func EndRouters(ctx context.Context, runDir string, end func(context.Context, string) error) (err error) {
	dirs, _ := filepath.Glob(filepath.Join(runDir, "*", "router"))
	for _, dir := range dirs {
		err = errors.Join(err, end(ctx, dir))
	}
	return err
}

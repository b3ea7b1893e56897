package daemon

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/rpc/socket"
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/storage/blockserver"
)

const (
	// SystemConfigDir and SystemDataDir are the directories of root's node.
	SystemConfigDir, SystemDataDir = "/etc/blixard", "/var/lib/blixard"
	// ConfigName is the name of the configuration file in ConfigDir.
	ConfigName = "blixard.toml"
	// DatabaseFile is the name of the node's database in the data directory.
	DatabaseFile = "blixard.db"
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
	b, err := os.ReadFile(path)
	if err != nil {
		return failure.Usagef("configuration: %v", err)
	}
	if err := ParseConfig(b, cfg); err != nil {
		return failure.Usagef("configuration: %s: %v", path, err)
	}
	return nil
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

func (d *daemon) recordRunDir() {
	path := filepath.Join(d.cfg.DataDir, runDirFile)
	if b, _ := os.ReadFile(path); string(b) == d.cfg.RunDir {
		return
	}
	if err := durable.WriteFile(path, []byte(d.cfg.RunDir), 0o600); err != nil { // a full disk must not stop the daemon
		d.log.Warn("failed to record the run directory", "error", err)
	}
}

// runDirInUse returns the run directory of the last daemon if it still has a socket or VMs, and "" otherwise.
func runDirInUse(dataDir string) string {
	b, _ := os.ReadFile(filepath.Join(dataDir, runDirFile))
	dir := string(b)
	if !filepath.IsAbs(dir) || socket.CheckDir(dir) != nil {
		return ""
	}
	if _, err := os.Stat(filepath.Join(dir, socket.Name)); err != nil && len(VMDirs(dir)) == 0 {
		return ""
	}
	return dir
}

// VMDirs returns the directory of each VM in a run directory. The daemon need not be running.
func VMDirs(runDir string) []string {
	dirs, _ := filepath.Glob(filepath.Join(runDir, "*", "v", "*"))
	return dirs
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

package local

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/cmd/blixard/daemon"
	"github.com/blixard/blixard/vmm/durable"
)

// settings are the environment variables of a Machine's daemon. Their file is the EnvironmentFile of the systemd
// units. Only its owner can read it, because the address of a proxy can contain a password.
type settings map[string]string

const (
	allowVariable       = "BLIXARD_ALLOW"
	allowInputsVariable = "BLIXARD_ALLOW_INPUTS"
	configVariable      = "BLIXARD_CONFIG"
	dataHomeVariable    = "XDG_DATA_HOME"
	initVariable        = "BLIXARD_INIT"
)

// InheritedVariables are the variables that a command passes on to the node that it starts. The list has no
// credentials. BLIXARD_MOVED is not in it either, because a clone of the machine would confirm itself.
var InheritedVariables = []string{
	"BLIXARD_ADVERTISE", "BLIXARD_ALLOW", "BLIXARD_ALLOW_INPUTS", "BLIXARD_ALLOW_PATHS", "BLIXARD_CACHE_DIR", "BLIXARD_CGROUP",
	"BLIXARD_CONFIG", "BLIXARD_DEVICES", "BLIXARD_DISK", "BLIXARD_GUEST_NICE", "BLIXARD_JAILER", "BLIXARD_KVM", "BLIXARD_LABELS",
	"BLIXARD_LISTEN", "BLIXARD_LOG_FORMAT", "BLIXARD_LOG_LEVEL", "BLIXARD_MEMORY", "BLIXARD_NAME", "BLIXARD_NETWORK_MODE",
	"BLIXARD_NIX", "BLIXARD_REGISTRIES", "BLIXARD_REGISTRY_MIRRORS", "BLIXARD_ROLES", "BLIXARD_SHARED_PATHS",
	"BLIXARD_TEMPLATE_DIR", "BLIXARD_VCPUS", "BLIXARD_VM_USERS",
	"HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY", "http_proxy", "https_proxy", "no_proxy", "SSL_CERT_DIR", "SSL_CERT_FILE",
}

const settingsHeader = `# The environment of this machine's Blixard node, which overrides blixard.toml.
# A command that starts the node adds its own proxy and its settings of 'blixard serve'.
# After a change, run 'blixard node restart'.
`

const settingsName = "environment"

func defaultSettingsFile() string { return filepath.Join(daemon.ConfigDir(), settingsName) }

// LoadSettings adds the settings of this machine's node to the environment. Existing variables are kept.
func LoadSettings() error {
	stored, readErr := readSettings(defaultSettingsFile())
	errs := []error{readErr}
	for name, value := range stored {
		if _, isSet := os.LookupEnv(name); !isSet {
			errs = append(errs, os.Setenv(name, value))
		}
	}
	return errors.Join(errs...)
}

var (
	// assignment matches NAME=VALUE, with the value in double quotes, in single quotes, or without quotes.
	assignment = regexp.MustCompile(`(?m)^[ \t]*(\w+)[ \t]*=[ \t]*(?:"(.*)"|'(.*)'|(.*?))[ \t]*$`)
	// Between double quotes, systemd.exec(5) requires a backslash before these characters.
	special = regexp.MustCompile("[\"\\\\`$]")
	escaped = regexp.MustCompile(`\\(` + special.String() + `)`)
)

// readSettings returns the variables in a file, and none if the file is missing. Like systemd, it ignores other lines.
func readSettings(path string) (settings, error) {
	s := settings{}
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return s, nil
	}
	if err != nil {
		return s, fmt.Errorf("read the settings of the node: %w", err)
	}

	for _, match := range assignment.FindAllStringSubmatch(string(text), -1) {
		name := match[1]
		doubleQuoted := escaped.ReplaceAllString(match[2], "$1")
		singleQuoted := match[3]
		unquoted := match[4]
		s[name] = doubleQuoted + singleQuoted + unquoted // at most one of them is not empty
	}
	return s, nil
}

// list returns the items of a variable whose value is separated by commas.
func (s settings) list(name string) []string {
	return strings.FieldsFunc(s[name], func(r rune) bool { return r == ',' })
}

// write replaces a file with the variables that are not empty.
func (s settings) write(path string) error {
	text := settingsHeader
	for _, name := range slices.Sorted(maps.Keys(s)) {
		value := s[name]
		if strings.ContainsAny(value, "\r\n") {
			return fmt.Errorf("the variable %s contains a line break", name)
		}
		if value != "" {
			text += name + `="` + special.ReplaceAllString(value, `\$0`) + "\"\n"
		}
	}

	if err := durable.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return fmt.Errorf("store the settings of the node: %w", err)
	}
	if err := durable.WriteFile(path, []byte(text), 0o600); err != nil {
		return fmt.Errorf("store the settings of the node: %w", err)
	}
	return nil
}

// withCallers returns s with the variables of this process. A variable with an empty value removes the setting.
func (s settings) withCallers() settings {
	s = maps.Clone(s)
	for _, name := range InheritedVariables {
		if value, ok := os.LookupEnv(name); ok {
			s[name] = value
		}
	}

	// The daemon has another working directory.
	if s[configVariable] != "" {
		s[configVariable], _ = filepath.Abs(s[configVariable])
	}

	cache := daemon.SetupCache()
	hasKernel := exists(filepath.Join(cache, "kernel-version"))
	if hasKernel && isTrusted(cache) {
		s["BLIXARD_CACHE"] = cache
	}

	// Commands that cron or systemd run must find the same data as this one.
	if s[dataHomeVariable] == "" && os.Geteuid() != 0 {
		s[dataHomeVariable] = filepath.Dir(daemon.DefaultDataDir())
	}

	s["PATH"] = mergePaths(os.Getenv("PATH"), s["PATH"])
	return s
}

var systemPath = []string{"/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin", "/sbin", "/bin"}

// mergePaths returns the daemon's PATH. The stored directories remain, so that cron's short PATH hides no hypervisor.
func mergePaths(callers, stored string) string {
	var merged []string
	for _, dir := range slices.Concat(filepath.SplitList(callers), filepath.SplitList(stored), systemPath) {
		if !filepath.IsAbs(dir) || slices.Contains(merged, dir) {
			continue
		}
		if isTrusted(dir) || slices.Contains(systemPath, dir) {
			merged = append(merged, dir)
		}
	}
	return strings.Join(merged, ":")
}

// isTrusted reports whether this user's daemon may run programs from a path. Root's may only if no other user can replace them.
func isTrusted(path string) bool {
	if os.Geteuid() != 0 {
		return true
	}
	resolved, err := filepath.EvalSymlinks(path)
	if err != nil {
		return false
	}
	return isOnlyRoots(path) && isOnlyRoots(resolved)
}

// isOnlyRoots reports whether only root can change a path and its parents.
func isOnlyRoots(path string) bool {
	for isParent := false; ; isParent = true {
		var stat unix.Stat_t
		if err := unix.Stat(path, &stat); err != nil || stat.Uid != 0 {
			return false
		}

		// Other users can't replace root's files in a sticky parent.
		othersCanWrite := stat.Mode&(unix.S_IWGRP|unix.S_IWOTH) != 0
		isStickyParent := isParent && stat.Mode&unix.S_ISVTX != 0
		if othersCanWrite && !isStickyParent {
			return false
		}

		parent := filepath.Dir(path)
		if parent == path {
			return true
		}
		path = parent
	}
}

// environ returns the environment of a daemon that is not a service. Like the service, that daemon gets no secrets of the caller.
func (s settings) environ() (env []string) {
	for _, name := range []string{"HOME", "USER", "LOGNAME", "LANG", "TZ", "TMPDIR", "BLIXARD_SHIM", "GORACE"} {
		if value, ok := os.LookupEnv(name); ok {
			env = append(env, name+"="+value)
		}
	}
	for name, value := range s {
		if value != "" {
			env = append(env, name+"="+value)
		}
	}
	return env
}

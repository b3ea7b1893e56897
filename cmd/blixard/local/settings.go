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

	"github.com/blixard/blixard/cmd/blixard/daemon"
	"github.com/blixard/blixard/vmm/durable"

	"golang.org/x/sys/unix"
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
	"BLIXARD_NIX", "BLIXARD_REGISTRIES", "BLIXARD_ROLES", "BLIXARD_SHARED_PATHS", "BLIXARD_TEMPLATES", "BLIXARD_VCPUS", "BLIXARD_VM_USERS",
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
	s, err := readSettings(defaultSettingsFile())
	for name, value := range s {
		if _, exists := os.LookupEnv(name); !exists {
			err = errors.Join(err, os.Setenv(name, value))
		}
	}
	return err
}

var (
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
	for _, m := range assignment.FindAllStringSubmatch(string(text), -1) {
		s[m[1]] = escaped.ReplaceAllString(m[2], "$1") + m[3] + m[4]
	}
	return s, err
}

func (s settings) write(path string) error {
	text := settingsHeader
	for _, name := range slices.Sorted(maps.Keys(s)) {
		if strings.ContainsAny(s[name], "\r\n") {
			return fmt.Errorf("the variable %s contains a line break", name)
		}
		if s[name] != "" {
			text += name + `="` + special.ReplaceAllString(s[name], `\$0`) + "\"\n"
		}
	}
	if err := durable.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	return durable.WriteFile(path, []byte(text), 0o600)
}

// withCallers returns s with the variables of this process. A variable with an empty value removes the setting.
func (s settings) withCallers() settings {
	s = maps.Clone(s)
	for _, name := range InheritedVariables {
		if value, ok := os.LookupEnv(name); ok {
			s[name] = value
		}
	}
	if s[configVariable] != "" {
		s[configVariable], _ = filepath.Abs(s[configVariable])
	}
	if cache := daemon.SetupCache(); exists(filepath.Join(cache, "kernel-version")) && isTrusted(cache) {
		s["BLIXARD_CACHE"] = cache
	}
	if s[dataHomeVariable] == "" && os.Geteuid() != 0 { // cron and systemd must find the same data as this command
		s[dataHomeVariable] = filepath.Dir(daemon.DefaultDataDir())
	}
	var path []string // grows only, so that cron's short PATH hides no hypervisor
	for _, dir := range slices.Concat(filepath.SplitList(os.Getenv("PATH")), filepath.SplitList(s["PATH"]), systemPath) {
		if filepath.IsAbs(dir) && !slices.Contains(path, dir) && (isTrusted(dir) || slices.Contains(systemPath, dir)) {
			path = append(path, dir)
		}
	}
	s["PATH"] = strings.Join(path, ":")
	return s
}

var systemPath = []string{"/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin", "/sbin", "/bin"}

// isTrusted reports whether this user's daemon may run programs from a path. Root's may only if no other user can replace them.
func isTrusted(path string) bool {
	if os.Geteuid() != 0 {
		return true
	}
	resolved, err := filepath.EvalSymlinks(path)
	return err == nil && isOnlyRoots(path, false) && isOnlyRoots(resolved, false)
}

// isOnlyRoots reports whether only root can change a path and its parents. Others can't replace root's files in a sticky parent.
func isOnlyRoots(path string, isParent bool) bool {
	var st unix.Stat_t
	if unix.Stat(path, &st) != nil || st.Uid != 0 || st.Mode&0o022 != 0 && (!isParent || st.Mode&unix.S_ISVTX == 0) {
		return false
	}
	return path == filepath.Dir(path) || isOnlyRoots(filepath.Dir(path), true)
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

package nix

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"os/user"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/blixard/blixard/proto/advice"
	"github.com/blixard/blixard/vmm/network/egress"
)

// Nix fetches whatever a flake, its lock file or one of its inputs names, and follows redirects. So
// the references are not checked. Instead, the evaluation can read only listed files, and connect
// only to a proxy that refuses internal addresses.

// systemFiles are read by Nix, Git and SSH.
var systemFiles = []string{
	"/nix/store", "/nix/var", "/proc", "/sys/devices/system/cpu", "/sys/fs/cgroup",
	"/bin", "/sbin", "/lib", "/lib64", "/usr/bin", "/usr/sbin", "/usr/lib", "/usr/lib64", "/usr/libexec", "/usr/share",
	"/usr/local/bin", "/usr/local/lib", "/usr/local/libexec", "/usr/local/share",
	"/dev/null", "/dev/zero", "/dev/random", "/dev/urandom", "/dev/ptmx", "/dev/pts",
	"/etc/ld.so.cache", "/etc/passwd", "/etc/group", "/etc/nsswitch.conf", "/etc/hosts", "/etc/resolv.conf",
	"/etc/localtime", "/etc/gitconfig", "/etc/gitattributes",
	"/etc/ssl/certs", "/etc/ssl/openssl.cnf", "/etc/ca-certificates", "/etc/pki/ca-trust", "/etc/pki/tls/certs",
	"/etc/pki/tls/openssl.cnf", "/etc/crypto-policies",
	"/etc/ssh/ssh_config", "/etc/ssh/ssh_config.d", "/etc/ssh/ssh_known_hosts",
}

const daemonSocket = "/nix/var/nix/daemon-socket/socket"

// evaluationOutput is commandOutput for a command that fetches the inputs of the flake in c.dir.
func (b *Builder) evaluationOutput(ctx context.Context, c command) (string, error) {
	if !b.cfg.LimitInputs {
		return b.commandOutput(ctx, c)
	}

	ctx, cancel := context.WithCancel(ctx) // ends the proxy
	defer cancel()
	allowedHosts := slices.DeleteFunc(slices.Clone(b.cfg.Inputs), filepath.IsAbs)
	proxy, err := egress.StartProxy(ctx, allowedHosts, http.ProxyFromEnvironment)
	if err != nil {
		return "", fmt.Errorf("%s: %w", c.what, err)
	}
	env, err := b.confinedEnv(filepath.Dir(c.dir), proxy.URL)
	if err != nil {
		return "", fmt.Errorf("%s: %w", c.what, err)
	}
	c.env = slices.Concat(c.env, env)

	out, err := b.commandOutput(ctx, c)
	if err != nil {
		return "", explainConfinement(err, proxy.Refused())
	}
	return out, nil
}

// otherDenial matches the refusals that no allowed input ends: of Nix's own directories, and of an SSH server.
var otherDenial = regexp.MustCompile(`['"]/nix(/(store|var)\b[^'"]*)?['"]: Permission denied|Permission denied \(publickey`)

// explainConfinement adds a remedy to an error of Nix that the confinement may have caused. refused is an address
// that the proxy has refused, or "".
func explainConfinement(err error, refused string) error {
	if refused != "" {
		return fmt.Errorf("this host does not allow the internal address %[1]s (serve --allow-input %[1]s): %[2]w", advice.Word(refused), err)
	}

	output := otherDenial.ReplaceAllString(err.Error(), "")
	if strings.Contains(output, "Permission denied") || strings.Contains(output, "file://") {
		return fmt.Errorf("flakes can read only the files that this host allows (serve --allow-input PATH): %w", err)
	}
	return err
}

// confinedEnv returns the additional environment of an evaluation in a work directory.
func (b *Builder) confinedEnv(work string, proxy *url.URL) ([]string, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, fmt.Errorf("find this program for the confinement of Nix: %w", err)
	}
	port, _ := strconv.ParseUint(proxy.Port(), 10, 16) // the port of a listener is a number
	readable := append(b.readablePaths(), work, self)
	rules, err := json.Marshal(confinement{Readable: readable, Port: uint16(port)})
	if err != nil {
		return nil, fmt.Errorf("encode the confinement of Nix: %w", err)
	}

	env := []string{
		confinementVariable + "=" + string(rules),
		"TMPDIR=" + work,
		"no_proxy=",
		"NO_PROXY=",
		"GIT_ALLOW_PROTOCOL=file:http:https:ssh",
		"GIT_HTTP_PROXY_AUTHMETHOD=basic",
		"GIT_SSH_VARIANT=ssh",
		"NIX_SENTRY_ENDPOINT=", // Determinate Nix would fail to read this from a file, and the message suggests a refused input
		"BLIXARD_SELF=" + self,
		// Nix can't create its sandbox under Landlock, and must not build without it.
		"NIX_CONFIG=" + b.lookupEnv("NIX_CONFIG") + "\nsandbox-fallback = false",
		"GIT_SSH_COMMAND=" + b.tunnelledSSH(),
	}
	for _, name := range []string{"http_proxy", "https_proxy", "ftp_proxy", "all_proxy"} {
		env = append(env, name+"="+proxy.String(), strings.ToUpper(name)+"="+proxy.String())
	}

	// Root would use the store directly, which requires mounts. Landlock forbids them.
	_, statErr := os.Stat(daemonSocket)
	hasDaemon := statErr == nil
	if hasDaemon && b.usesDefaultStore() {
		env = append(env, "NIX_REMOTE=daemon")
	}
	return env, nil
}

// tunnelledSSH returns a shell command that runs SSH with runTunnel as its ProxyCommand.
//
// The ProxyCommand has no %h, because older versions of SSH let the shell interpret the host name. Instead, the
// tunnel gets the output of "ssh -G" in BLIXARD_SSH.
func (b *Builder) tunnelledSSH() string {
	ssh := cmp.Or(b.lookupEnv("GIT_SSH_COMMAND"), "ssh")
	env := `BLIXARD_SSH=$(` + ssh + ` -G "$@") SHELL=/bin/sh`
	option := `-o 'ProxyCommand="$BLIXARD_SELF" ` + tunnelArgument + `'`
	return fmt.Sprintf(`f() { %s %s %s "$@"; }; f`, env, ssh, option)
}

// lookupEnv returns a variable of the environment of Nix.
func (b *Builder) lookupEnv(name string) string {
	for _, entry := range slices.Backward(b.commandEnv()) {
		if value, ok := strings.CutPrefix(entry, name+"="); ok {
			return value
		}
	}
	return ""
}

// readablePaths returns the allowed inputs, and the programs, settings and stores of Nix.
func (b *Builder) readablePaths() []string {
	stores := b.storeDirs()
	for _, dir := range stores {
		_ = os.MkdirAll(dir, 0o755) // a rule requires an existing directory; Nix reports a failure
	}

	paths := slices.Concat(stores, b.settingsFiles(), b.programFiles(), systemFiles, b.cfg.Inputs)

	// This drops the variables that are not set, and the inputs that are hosts.
	return slices.DeleteFunc(paths, func(path string) bool { return !filepath.IsAbs(path) })
}

// storeDirs returns the directories that Nix writes to.
func (b *Builder) storeDirs() []string {
	dirs := []string{
		b.lookupEnv("NIX_STORE_DIR"),
		b.lookupEnv("NIX_STATE_DIR"),
		b.lookupEnv("NIX_LOG_DIR"),
		b.userDir("XDG_CACHE_HOME", ".cache") + "/nix",
		b.userDir("XDG_DATA_HOME", ".local/share") + "/nix",
	}
	if b.usesDefaultStore() { // a new installation creates them at its first use
		dirs = append(dirs, "/nix/store", "/nix/var")
	}
	return dirs
}

func (b *Builder) usesDefaultStore() bool {
	return b.lookupEnv("NIX_REMOTE") == "" && b.lookupEnv("NIX_STORE_DIR") == ""
}

// settingsFiles returns the settings and certificates of Nix, Git and SSH, besides those in systemFiles.
func (b *Builder) settingsFiles() []string {
	// The directory of Nix is not allowed as a whole, because it may also contain signing keys.
	nixDir := cmp.Or(b.lookupEnv("NIX_CONF_DIR"), "/etc/nix")
	paths, _ := filepath.Glob(nixDir + "/*.conf")
	paths = append(paths, pathsBelow(nixDir, "registry.json", "netrc", "machines")...)
	paths = append(paths, filepath.SplitList(b.lookupEnv("NIX_USER_CONF_FILES"))...)

	configDir := b.userDir("XDG_CONFIG_HOME", ".config")
	paths = append(paths, pathsBelow(configDir, "nix", "git/config", "git/ignore", "git/attributes")...)
	paths = append(paths, filepath.Join(b.lookupEnv("HOME"), ".gitconfig"))
	if account, err := user.Current(); err == nil { // SSH ignores HOME
		paths = append(paths, pathsBelow(account.HomeDir, ".ssh/config", ".ssh/known_hosts")...)
	}

	for _, variable := range []string{"NIX_SSL_CERT_FILE", "SSL_CERT_FILE", "GIT_SSL_CAINFO"} {
		paths = append(paths, b.lookupEnv(variable))
	}
	return paths
}

// programFiles returns the program nix, and the directories of its installation.
func (b *Builder) programFiles() []string {
	program, err := filepath.EvalSymlinks(b.tools.nix)
	if err != nil {
		return nil
	}
	return pathsBelow(program, ".", "../../lib", "../../libexec", "../../prefix") // scripts/nix has the last one
}

// userDir returns the directory in an XDG variable, or else its default below HOME.
func (b *Builder) userDir(variable, belowHome string) string {
	if dir := b.lookupEnv(variable); dir != "" {
		return dir
	}
	return b.lookupEnv("HOME") + "/" + belowHome
}

func pathsBelow(dir string, names ...string) (paths []string) {
	for _, name := range names {
		paths = append(paths, filepath.Join(dir, name))
	}
	return paths
}

// tunnelArgument makes this program the ProxyCommand of SSH.
const tunnelArgument = "blixard-nix-tunnel"

// runTunnel connects standard input and output with the server in the output of ssh -G.
func runTunnel() error {
	options := map[string]string{}
	for line := range strings.Lines(os.Getenv("BLIXARD_SSH")) {
		name, value, _ := strings.Cut(strings.TrimSpace(line), " ")
		options[name] = value
	}

	proxy, err := url.Parse(os.Getenv("all_proxy"))
	if err != nil {
		return fmt.Errorf("read all_proxy for the SSH tunnel: %w", err)
	}
	address := net.JoinHostPort(options["hostname"], options["port"])
	server, err := egress.DialThrough(context.Background(), proxy, address)
	if err != nil {
		return err
	}

	go func() {
		_, _ = io.Copy(server, os.Stdin) // a broken connection also ends the copy below
	}()
	if _, err := io.Copy(os.Stdout, server); err != nil {
		return fmt.Errorf("relay the SSH connection to %s: %w", address, err)
	}
	return nil
}

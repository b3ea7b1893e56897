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
	"slices"
	"strconv"
	"strings"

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
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	proxy, err := egress.StartProxy(ctx, slices.DeleteFunc(slices.Clone(b.cfg.Inputs), filepath.IsAbs), http.ProxyFromEnvironment)
	if err == nil {
		c.env, err = b.confinedEnv(filepath.Dir(c.dir), proxy.URL)
	}
	if err != nil {
		return "", fmt.Errorf("%s: %w", c.what, err)
	}
	out, err := b.commandOutput(ctx, c)
	switch {
	case err == nil:
	case proxy.Refused() != "":
		err = fmt.Errorf("this host does not allow the internal address %[1]s (serve --allow-input %[1]s): %[2]w", proxy.Refused(), err)
	case strings.Contains(err.Error(), "Permission denied") || strings.Contains(err.Error(), "file://"):
		err = fmt.Errorf("flakes can read only the files that this host allows (serve --allow-input PATH): %w", err)
	}
	return out, err
}

// confinedEnv returns the additional environment of an evaluation in a work directory.
func (b *Builder) confinedEnv(work string, proxy *url.URL) ([]string, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	port, _ := strconv.ParseUint(proxy.Port(), 10, 16) // of a listener
	rules, err := json.Marshal(confinement{Readable: append(b.readablePaths(), work, self), Port: port})
	ssh := cmp.Or(b.lookupEnv("GIT_SSH_COMMAND"), "ssh")
	env := []string{
		confinementVariable + "=" + string(rules), "TMPDIR=" + work, "no_proxy=", "NO_PROXY=",
		"GIT_ALLOW_PROTOCOL=file:http:https:ssh", "GIT_HTTP_PROXY_AUTHMETHOD=basic", "GIT_SSH_VARIANT=ssh", "BLIXARD_SELF=" + self,
		// Nix can't create its sandbox under Landlock, and must not build without it.
		"NIX_CONFIG=" + b.lookupEnv("NIX_CONFIG") + "\nsandbox-fallback = false",
		// ProxyCommand has no %h, because older versions of SSH let the shell interpret the host name.
		`GIT_SSH_COMMAND=f() { BLIXARD_SSH=$(` + ssh + ` -G "$@") SHELL=/bin/sh ` + ssh + ` -o 'ProxyCommand="$BLIXARD_SELF" ` + tunnelArgument +
			`' "$@"; }; f`,
	}
	for _, name := range []string{"http_proxy", "https_proxy", "ftp_proxy", "all_proxy"} {
		env = append(env, name+"="+proxy.String(), strings.ToUpper(name)+"="+proxy.String())
	}
	// Root would use the store directly, which requires mounts. Landlock forbids them.
	if _, missing := os.Stat(daemonSocket); missing == nil && b.lookupEnv("NIX_REMOTE")+b.lookupEnv("NIX_STORE_DIR") == "" {
		env = append(env, "NIX_REMOTE=daemon")
	}
	return env, err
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
	env := b.lookupEnv
	home := b.lookupEnv("HOME")
	paths := []string{
		env("NIX_STORE_DIR"), env("NIX_STATE_DIR"), env("NIX_LOG_DIR"),
		cmp.Or(env("XDG_CACHE_HOME"), home+"/.cache") + "/nix", cmp.Or(env("XDG_DATA_HOME"), home+"/.local/share") + "/nix",
	}
	for _, dir := range paths {
		_ = os.MkdirAll(dir, 0o755) // a rule requires an existing directory; Nix reports a failure
	}
	below := func(dir string, names ...string) {
		for _, name := range names {
			paths = append(paths, filepath.Join(dir, name))
		}
	}
	settings := cmp.Or(env("NIX_CONF_DIR"), "/etc/nix") // may also contain signing keys
	included, _ := filepath.Glob(settings + "/*.conf")
	below(settings, "registry.json", "netrc", "machines")
	below(cmp.Or(env("XDG_CONFIG_HOME"), home+"/.config"), "nix", "git/config", "git/ignore", "git/attributes")
	below(home, ".gitconfig")
	if u, err := user.Current(); err == nil {
		below(u.HomeDir, ".ssh/config", ".ssh/known_hosts")
	}
	if program, err := filepath.EvalSymlinks(b.tools.nix); err == nil {
		below(program, ".", "../../lib", "../../libexec", "../../prefix") // scripts/nix has the last one
	}
	paths = append(paths, env("NIX_SSL_CERT_FILE"), env("SSL_CERT_FILE"), env("GIT_SSL_CAINFO"))
	paths = slices.Concat(paths, included, filepath.SplitList(env("NIX_USER_CONF_FILES")), systemFiles, b.cfg.Inputs)
	return slices.DeleteFunc(paths, func(path string) bool { return !filepath.IsAbs(path) })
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
		return err
	}
	server, err := egress.DialThrough(context.Background(), proxy, net.JoinHostPort(options["hostname"], options["port"]))
	if err != nil {
		return err
	}
	go io.Copy(server, os.Stdin)
	_, err = io.Copy(os.Stdout, server)
	return err
}

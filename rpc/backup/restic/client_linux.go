package restic

import (
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// Client runs restic's commands for one repository. It is safe for concurrent use. The error of a command is an
// [*Error], or the cause of its context.
type Client struct {
	// Priority may be set before the first command. Nil: that of this process.
	Priority *Priority

	target     Target
	privateDir string
	options    []string
	env        []string
	redact     *strings.Replacer
	// stallTimeout is how long restic may transfer nothing.
	stallTimeout time.Duration
}

// inherited lists the variables that restic gets from the daemon. Others, such as RESTIC_PASSWORD_COMMAND, would make
// the servers of a cluster behave differently.
var inherited = []string{
	"PATH", "SSL_CERT_FILE", "SSL_CERT_DIR", "HTTPS_PROXY", "HTTP_PROXY", "NO_PROXY", "https_proxy", "http_proxy", "no_proxy",
}

// NewClient returns a client, and runs nothing. Both directories are absolute. privateDir must exist, and gets keys
// and temporary files, so the caller removes it after the last command. cacheDir has only encrypted data, and may stay.
func NewClient(target Target, credentials *logv1.RepositoryCredentials, privateDir, cacheDir string) (*Client, error) {
	if err := target.CheckCredentials(credentials); err != nil {
		return nil, err
	}

	c := &Client{
		target:     target,
		privateDir: privateDir,
		options:    []string{"--cache-dir", cacheDir, "--cleanup-cache", "--quiet"},
		env: []string{
			"RESTIC_REPOSITORY=" + location(target, credentials),
			"RESTIC_PASSWORD=" + credentials.Password,
			"HOME=" + privateDir,
			"TMPDIR=" + privateDir,
		},
		redact:       redactor(credentials),
		stallTimeout: 15 * time.Minute,
	}
	for _, name := range inherited {
		if value, ok := os.LookupEnv(name); ok {
			c.env = append(c.env, name+"="+value)
		}
	}

	files := map[string]string{}
	switch target.Kind {
	case S3:
		c.env = append(c.env,
			"AWS_ACCESS_KEY_ID="+credentials.S3AccessKeyId,
			"AWS_SECRET_ACCESS_KEY="+credentials.S3SecretAccessKey,
			"AWS_DEFAULT_REGION="+credentials.S3Region)
	case SFTP:
		files["ssh_key"] = credentials.SshPrivateKey
		files["known_hosts"] = credentials.SshKnownHosts
	}
	if credentials.CaCertificates != "" {
		files["ca.pem"] = credentials.CaCertificates
		c.options = append(c.options, "--cacert="+quoteCSV(filepath.Join(privateDir, "ca.pem")))
	}

	for name, content := range files {
		// ssh rejects a key without the last line feed.
		if err := os.WriteFile(filepath.Join(privateDir, name), []byte(strings.TrimSpace(content)+"\n"), 0o600); err != nil {
			return nil, fmt.Errorf("store the credentials for restic: %w", err)
		}
	}
	return c, nil
}

// location returns the value of RESTIC_REPOSITORY. restic 0.14 accepts the login of a REST server only in the URL.
func location(target Target, credentials *logv1.RepositoryCredentials) string {
	if target.Kind != REST || credentials.RestUser == "" {
		return target.String()
	}
	login := url.UserPassword(credentials.RestUser, credentials.RestPassword)
	return strings.Replace(target.String(), "://", "://"+login.String()+"@", 1)
}

// sshOption makes restic run ssh with only the credentials, and none of the machine's keys or settings. ssh itself expands
// ${HOME}, and appends its errors to the file log.
func sshOption(target Target, log string) string {
	ssh := strings.Join([]string{
		"ssh -F /dev/null -oBatchMode=yes -oLogLevel=ERROR -E '" + log + "'",
		"-oIdentitiesOnly=yes -oIdentityFile=${HOME}/ssh_key",
		"-oStrictHostKeyChecking=yes -oUserKnownHostsFile=${HOME}/known_hosts -oGlobalKnownHostsFile=/dev/null",
		"-oConnectTimeout=30 -oServerAliveInterval=30 -oServerAliveCountMax=10",
		"-l", target.User, "-p", target.Port, "-s", target.Host, "sftp",
	}, " ")
	return "--option=" + quoteCSV("sftp.command="+ssh)
}

// quoteCSV quotes the value of a flag that restic splits at commas.
func quoteCSV(value string) string { return `"` + strings.ReplaceAll(value, `"`, `""`) + `"` }

// redactor hides the credentials that restic sends to the target, which may repeat them in an error. The repository's
// password is not among them. restic never prints it, and hiding a password such as "wrong" would hide the cause too.
func redactor(credentials *logv1.RepositoryCredentials) *strings.Replacer {
	inURL := url.User(credentials.RestPassword).String()

	var pairs []string
	for _, secret := range []string{credentials.S3SecretAccessKey, credentials.RestPassword, inURL} {
		if secret != "" {
			pairs = append(pairs, secret, "***")
		}
	}
	return strings.NewReplacer(pairs...)
}

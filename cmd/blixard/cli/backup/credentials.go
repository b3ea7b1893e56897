package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"unicode/utf8"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/proto/advice"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/backup/restic"
)

// CredentialFlags name the files with what opens a repository. No secret is an argument, because other users can see those.
type CredentialFlags struct {
	PasswordFile string `placeholder:"FILE" predictor:"file" help:"Password of the repository (default: a random one)."`
	SSHKey       string `name:"ssh-key" placeholder:"FILE" predictor:"file" help:"Private key for sftp:, without a passphrase. The servers store it."`
	KnownHosts   string `placeholder:"FILE" predictor:"file" help:"File with the host key of the sftp: server (default ~/.ssh/known_hosts)."`
	TargetCA     string `name:"target-ca" placeholder:"FILE" predictor:"file" help:"CA certificate of an s3: or rest: server (default: the CAs of each server)."`
}

// readCredentials returns the credentials for the target of the command, which may be empty. The environment counts only with a
// target, so that a change of the schedule doesn't store keys that are there for another purpose.
func (f *CredentialFlags) readCredentials(ctx context.Context, given, present string) (*blixardv1.BackupCredentials, error) {
	target, err := restic.ParseTarget(cmp.Or(given, present))
	if err != nil {
		return nil, &failure.Failure{Code: failure.ExitUsage, What: err.Error(), Next: "'blixard backup enable --help' has examples"}
	}
	if target.Kind != restic.SFTP && f.SSHKey+f.KnownHosts != "" {
		return nil, failure.Usagef("--ssh-key and --known-hosts require an sftp: target")
	}

	credentials, err := f.readFiles()
	if err != nil {
		return nil, err
	}
	if given != "" {
		addEnvironment(credentials, target)
	}

	isNewTarget := target.String() != present
	if target.Kind == restic.SFTP && (isNewTarget || f.KnownHosts != "") {
		credentials.SshKnownHosts, err = f.findHostKeys(ctx, target)
	}
	return credentials, err
}

func (f *CredentialFlags) readFiles() (*blixardv1.BackupCredentials, error) {
	credentials := &blixardv1.BackupCredentials{}
	for _, file := range []struct {
		flag, path string
		content    *string
	}{
		{"--password-file", f.PasswordFile, &credentials.Password},
		{"--ssh-key", f.SSHKey, &credentials.SshPrivateKey},
		{"--target-ca", f.TargetCA, &credentials.CaCertificates},
	} {
		if file.path == "" {
			continue
		}
		content, err := readText(file.path)
		if err != nil {
			return nil, failure.Usagef("%s: %v", file.flag, err)
		}
		*file.content = content
	}

	credentials.Password = strings.TrimSpace(credentials.Password) // as restic does
	return credentials, nil
}

func readText(path string) (string, error) {
	const maxBytes = 16 << 10

	file, err := os.Open(path)
	if err != nil {
		return "", err
	}
	defer file.Close()
	content, err := io.ReadAll(io.LimitReader(file, maxBytes+1))
	if err != nil {
		return "", err
	}

	isEmpty := strings.TrimSpace(string(content)) == ""
	if isEmpty || len(content) > maxBytes || !utf8.Valid(content) {
		return "", fmt.Errorf("%s must have 1 to %d bytes of text", path, maxBytes)
	}
	return string(content), nil
}

// addEnvironment adds the variables that restic itself would read for a target.
func addEnvironment(credentials *blixardv1.BackupCredentials, target restic.Target) {
	if target.Kind == restic.S3 {
		credentials.S3AccessKeyId = os.Getenv("AWS_ACCESS_KEY_ID")
		credentials.S3SecretAccessKey = os.Getenv("AWS_SECRET_ACCESS_KEY")
		credentials.S3Region = os.Getenv("AWS_DEFAULT_REGION")
	}
	if target.Kind == restic.REST {
		credentials.RestUser = os.Getenv("RESTIC_REST_USERNAME")
		credentials.RestPassword = os.Getenv("RESTIC_REST_PASSWORD")
	}
}

// findHostKeys returns the lines of the user's known hosts for a target. ssh-keygen also finds the hashed ones.
func (f *CredentialFlags) findHostKeys(ctx context.Context, target restic.Target) (string, error) {
	host := target.Host
	if target.Port != "22" {
		host = "[" + target.Host + "]:" + target.Port
	}
	args := []string{"-q", "-F", host}
	if f.KnownHosts != "" {
		args = append(args, "-f", f.KnownHosts)
	}

	lines, err := exec.CommandContext(ctx, "ssh-keygen", args...).Output()
	if errors.Is(err, exec.ErrNotFound) {
		return "", &failure.Failure{Code: failure.ExitError, What: "an sftp: target requires ssh-keygen", Next: "install the client of OpenSSH"}
	}
	if err != nil {
		return "", &failure.Failure{
			Code: failure.ExitUsage,
			What: cmp.Or(f.KnownHosts, "~/.ssh/known_hosts") + " has no host key of " + host,
			Next: "connect once with " + advice.Command{"ssh", "-p", target.Port, target.User + "@" + target.Host}.Quoted() + ", or name another file with --known-hosts",
		}
	}
	return string(lines), nil
}

package restic

import (
	"crypto/rand"
	"crypto/x509"
	"errors"
	"fmt"
	"net/url"
	"path"
	"regexp"
	"strings"
	"unicode"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// Kind is the protocol of a target.
type Kind int

// The kinds of targets.
const (
	Directory Kind = iota + 1
	S3
	SFTP
	REST
)

// Target is the place of a repository. It contains no credentials.
type Target struct {
	Kind Kind
	// User, Host and Port are set only for SFTP. An IPv6 address has no brackets.
	User, Host, Port string

	text string
}

// String returns the target as restic's --repo accepts it.
func (t Target) String() string { return t.text }

const maxTargetBytes = 1024

// ParseTarget accepts these forms. Its errors don't repeat the text, which may contain a password.
//
//	s3:https://HOST[:PORT]/BUCKET[/PREFIX]    also with http://, or without a scheme
//	sftp:USER@HOST:DIRECTORY
//	sftp://USER@HOST[:PORT]/DIRECTORY         an absolute directory begins with a second slash
//	rest:https://HOST[:PORT]/[PATH]           also with http://
//	/DIRECTORY
func ParseTarget(text string) (Target, error) {
	if len(text) > maxTargetBytes || strings.ContainsFunc(text, unicode.IsControl) {
		return Target{}, fmt.Errorf("the target must be one line of at most %d bytes", maxTargetBytes)
	}

	scheme, address, _ := strings.Cut(text, ":")
	switch {
	case path.IsAbs(text):
		return parseDirectory(text)
	case scheme == "s3":
		return Target{Kind: S3, text: text}, checkS3(address)
	case scheme == "rest":
		_, err := parseHTTP(address)
		return Target{Kind: REST, text: text}, err
	case scheme == "sftp":
		return parseSFTP(text)
	}
	return Target{}, errors.New("the target must begin with s3:, sftp: or rest:, or be an absolute directory")
}

func parseDirectory(text string) (Target, error) {
	dir := path.Clean(text)
	if dir == "/" {
		return Target{}, errors.New("the target must not be the root directory")
	}
	return Target{Kind: Directory, text: dir}, nil
}

func checkS3(address string) error {
	if !strings.Contains(address, "://") {
		address = "https://" + strings.TrimPrefix(address, "//")
	}
	parsed, err := parseHTTP(address)
	if err != nil {
		return err
	}
	if strings.Trim(parsed.Path, "/") == "" {
		return errors.New("the target must name a bucket, as in s3:https://s3.example.org/BUCKET")
	}
	return nil
}

func parseHTTP(address string) (*url.URL, error) {
	parsed, err := url.Parse(address)
	isHTTP := err == nil && (parsed.Scheme == "https" || parsed.Scheme == "http")
	switch {
	case !isHTTP || parsed.Hostname() == "":
		return nil, errors.New("the target must have a URL such as https://backup.example.org/blixard")
	case parsed.User != nil:
		return nil, errors.New("the target must not contain a user or a password, because all users of the cluster can see it")
	case strings.ContainsAny(address, "?#"):
		return nil, errors.New("the URL of the target must not contain ? or #")
	}
	return parsed, nil
}

// The user and the host become arguments of ssh, so they have no spaces or quotes, and don't begin with a dash.
const sshName = `\w[\w.-]*`

var (
	sftpShort = regexp.MustCompile(`^sftp:(` + sshName + `)@(` + sshName + `):[^~]`)
	sftpURL   = regexp.MustCompile(`^sftp://(` + sshName + `)@(` + sshName + `|\[[[:xdigit:]:.]+\])(?::(\d{1,5}))?/[^~?#][^?#]*$`)
)

// parseSFTP requires a user, because the daemons of a cluster may run as different ones.
func parseSFTP(text string) (Target, error) {
	target := Target{Kind: SFTP, Port: "22", text: text}
	if match := sftpShort.FindStringSubmatch(text); match != nil {
		target.User = match[1]
		target.Host = match[2]
		return target, nil
	}

	match := sftpURL.FindStringSubmatch(text)
	if match == nil {
		return Target{}, errors.New("the target must have the form sftp:USER@HOST:DIRECTORY or sftp://USER@HOST:PORT/DIRECTORY, without ~")
	}
	target.User = match[1]
	target.Host = strings.Trim(match[2], "[]")
	if match[3] != "" {
		target.Port = match[3]
	}
	return target, nil
}

// CheckCredentials returns an error if the credentials lack something that the target requires.
func (t Target) CheckCredentials(c *logv1.RepositoryCredentials) error {
	hasS3Key := c.GetS3AccessKeyId() != "" && c.GetS3SecretAccessKey() != ""
	switch {
	case c.GetPassword() == "":
		return errors.New("the password of the repository is missing")
	case t.Kind == S3 && !hasS3Key:
		return errors.New("an s3: target requires an access key and its secret")
	case t.Kind == SFTP && !strings.Contains(c.SshPrivateKey, "PRIVATE KEY-----"):
		return errors.New("an sftp: target requires a private SSH key")
	case t.Kind == SFTP && strings.TrimSpace(c.SshKnownHosts) == "":
		return fmt.Errorf("an sftp: target requires the SSH host key of %s", t.Host)
	case c.CaCertificates != "" && !x509.NewCertPool().AppendCertsFromPEM([]byte(c.CaCertificates)):
		return errors.New("the CA of the target is not a certificate in the format PEM")
	}
	return nil
}

// NewPassword returns a random password with at least 128 bits, of capital letters and digits.
func NewPassword() string { return rand.Text() }

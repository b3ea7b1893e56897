package backuptest

import (
	"fmt"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"testing"
)

// SFTP starts Debian's sshd, which offers only SFTP, and only to a new key of the current user.
func SFTP(t testing.TB) Target {
	t.Helper()
	credentials := newCredentials(t)
	root := installed(t, "openssh-server", "scripts/setup")
	me, err := user.Current()
	must(t, err)

	dir := t.TempDir()
	port := freePorts(t, 1)[0]
	_, hostKey := newSSHKey(t, filepath.Join(dir, "host"))
	credentials.SshPrivateKey, _ = newSSHKey(t, filepath.Join(dir, "user"))
	credentials.SshKnownHosts = fmt.Sprintf("[127.0.0.1]:%s %s", port, hostKey)

	args := []string{
		"-D", "-e", "-f", "/dev/null", "-h", filepath.Join(dir, "host"),
		"-oListenAddress=127.0.0.1:" + port, "-oPidFile=none", "-oStrictModes=no",
		"-oAuthenticationMethods=publickey", "-oAuthorizedKeysFile=" + filepath.Join(dir, "user.pub"), "-oAllowUsers=" + me.Username,
		"-oSubsystem=sftp internal-sftp", "-oForceCommand=internal-sftp", "-oDisableForwarding=yes",
	}

	// From Debian 13 on, sshd consists of several programs.
	for option, name := range map[string]string{"SshdSessionPath": "sshd-session", "SshdAuthPath": "sshd-auth"} {
		path := filepath.Join(root, "usr/lib/openssh", name)
		if _, err := os.Stat(path); err == nil {
			args = append(args, "-o"+option+"="+path)
		}
	}
	if os.Geteuid() == 0 {
		must(t, os.MkdirAll("/run/sshd", 0o755)) // sshd confines its unprivileged part there
	}
	serve(t, port, filepath.Join(root, "usr/sbin/sshd"), args...)

	return Target{Location: fmt.Sprintf("sftp://%s@127.0.0.1:%s/%s/repository", me.Username, port, dir), Credentials: credentials}
}

// newSSHKey creates the files path and path.pub, and returns their contents.
func newSSHKey(t testing.TB, path string) (private, public string) {
	t.Helper()
	must(t, exec.Command("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-C", "", "-f", path).Run())

	privateKey, err := os.ReadFile(path)
	must(t, err)
	publicKey, err := os.ReadFile(path + ".pub")
	must(t, err)
	return string(privateKey), string(publicKey)
}

package hostkey

import (
	"bytes"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

func TestOpenSSHSignsWithTheKey(t *testing.T) {
	if _, err := exec.LookPath("ssh-keygen"); err != nil {
		t.Skip(err)
	}
	k := Generate()
	dir := t.TempDir()
	for name, content := range map[string][]byte{"key": k.PrivateFile(), "signers": []byte("web " + k.Public() + "\n"), "text": []byte("text")} {
		if err := os.WriteFile(filepath.Join(dir, name), content, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for _, args := range []string{"-Y sign -n test -f key text", "-Y verify -n test -f signers -I web -s text.sig"} {
		cmd := exec.Command("ssh-keygen", strings.Fields(args)...)
		cmd.Dir = dir
		cmd.Stdin = strings.NewReader("text")
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("ssh-keygen %s: %v\n%s", args, err, out)
		}
	}
}

func TestAgeRecipientIsThePublicKeyOnCurve25519(t *testing.T) {
	const want = "age1tgwja8n5ytxn8nxx3mzeq0z0wvcdtgcyftrake8d0t5auh54yqtqf9v9s7" // from libsodium and the reference code of BIP 173
	if k := (Key{1, 2, 3}); k.AgeRecipient() != want {
		t.Errorf("%s has the recipient %s, want %s", k.Public(), k.AgeRecipient(), want)
	}
}

func TestKeyNeedsItsSecretAndItsName(t *testing.T) {
	own := NewKeyring(t.TempDir())
	other := NewKeyring(t.TempDir())
	k := Generate()
	if err := errors.Join(own.EnsureSecret(), other.EnsureSecret()); err != nil {
		t.Fatal(err)
	}
	encrypted, err := own.Encrypt("web", k)
	if err != nil || bytes.Contains(encrypted, k[:]) {
		t.Fatalf("%x, %v", encrypted, err)
	}
	if _, err := own.Decrypt("db", encrypted); !errors.Is(err, ErrNoSecret) {
		t.Errorf("for another VM: %v", err)
	}
	if _, err := other.Decrypt("web", encrypted); !errors.Is(err, ErrNoSecret) {
		t.Errorf("with another secret: %v", err)
	}
	if other.AddSecrets([]string{"abcd"}) == nil {
		t.Error("a short secret was accepted")
	}
	secrets, err := own.Secrets()
	if err := errors.Join(err, other.AddSecrets(secrets)); err != nil {
		t.Fatal(err)
	}
	if got, err := other.Decrypt("web", encrypted); got != k {
		t.Errorf("after a merge: %v", err)
	}
}

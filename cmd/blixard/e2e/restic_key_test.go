package e2e

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"golang.org/x/crypto/poly1305" //nolint:staticcheck // restic's format requires it
	"golang.org/x/crypto/scrypt"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/backup/backuptest"
	"github.com/blixard/blixard/rpc/backup/sheet"
)

// weakenKey gives an idle repository a key file that is cheap to open, with the same password. restic spends half a second
// on its own, in each of the 25 commands of a night. The format is in "Keys, Encryption and MAC" of restic's design document.
func weakenKey(t testing.TB, repository, sheetFile string) {
	password := orPanic(sheet.Parse(orPanic(os.ReadFile(sheetFile)))).Credentials.Password
	target := backuptest.Target{Location: repository, Credentials: &logv1.RepositoryCredentials{Password: password}}
	masterKey := []byte(target.Restic(t, "cat", "--json", "--no-lock", "masterkey"))

	const cost = 2
	salt := make([]byte, 64)
	derived := orPanic(scrypt.Key([]byte(password), salt, cost, 1, 1, 64))
	nonce := randomMiB(1)[:aes.BlockSize]
	cipher.NewCTR(orPanic(aes.NewCipher(derived[:32])), nonce).XORKeyStream(masterKey, masterKey)

	var macKey [32]byte
	var mac [16]byte
	copy(macKey[:16], derived[48:])
	orPanic(aes.NewCipher(derived[32:48])).Encrypt(macKey[16:], nonce)
	poly1305.Sum(&mac, masterKey, &macKey)

	data := slices.Concat(nonce, masterKey, mac[:])
	key := orPanic(json.Marshal(map[string]any{"kdf": "scrypt", "N": cost, "r": 1, "p": 1, "salt": salt, "data": data}))
	original := orPanic(filepath.Glob(repository + "/keys/*"))[0]
	putFile(t, fmt.Sprintf("%s/keys/%x", repository, sha256.Sum256(key)), string(key))
	orPanic(0, os.Remove(original))
}

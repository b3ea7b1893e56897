package agent

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"
)

// Secret is a value for a file or for a variable of the main program.
type Secret struct {
	Name     string `json:"name"`
	Value    []byte `json:"value"`
	Variable string `json:"variable,omitempty"`
	Path     string `json:"path,omitempty"` // absolute; empty for a variable
	UID      uint32 `json:"uid,omitempty"`
	GID      uint32 `json:"gid,omitempty"`
	Mode     uint32 `json:"mode,omitempty"`
}

// SetSecrets passes secrets to the guest. A guest that has its secrets keeps them.
func (c *Client) SetSecrets(ctx context.Context, list []Secret) error {
	_, err := c.upload(ctx, request{Op: opSecrets}, bytes.NewReader(encodeJSON(list))) // they may exceed maxRequest
	return err
}

func (s *Server) receiveSecrets(st *stream) error {
	var list []Secret
	decoder := json.NewDecoder(&streamReader{stream: st})
	if err := decoder.Decode(&list); err != nil {
		return errors.New("the secrets have not arrived completely") // the cause may quote a value
	}
	s.secretsOnce.Do(func() { s.secretsErr = s.Secrets(list) })
	return s.secretsErr
}

// maxVariable is the limit of Linux for NAME=VALUE with its NUL.
const maxVariable = 128 << 10

// SecretVariables returns the variables among some secrets, as NAME=VALUE. A value that Linux can't pass in the
// environment is an error.
func SecretVariables(list []Secret) ([]string, error) {
	var env []string
	for _, secret := range list {
		if secret.Variable == "" {
			continue
		}

		variable := secret.Variable + "=" + string(secret.Value)
		if strings.ContainsRune(variable, 0) || len(variable) >= maxVariable {
			return nil, fmt.Errorf("the secret %s has a NUL byte or 128 KiB, so it can't be a variable: pass it as a file", secret.Name)
		}
		env = append(env, variable)
	}
	return env, nil
}

// secretsDir is bootspec.SecretsDir.
const secretsDir = "/run/secrets"

// WriteSecrets writes the files among some secrets to /run/secrets, which becomes a tmpfs unless it is in memory.
// A file with a path elsewhere is mounted there. Each file appears with its whole content.
func WriteSecrets(list []Secret) error {
	for i, secret := range list {
		if secret.Path == "" {
			continue
		}
		if err := placeSecret(i, secret); err != nil {
			return fmt.Errorf("write the secret %s to %s: %w", secret.Name, secret.Path, err)
		}
	}
	return nil
}

// placeSecret makes a secret appear at its path, without writing it to a disk. Each secret has its own index.
func placeSecret(index int, secret Secret) error {
	if err := EnsureInMemory(secretsDir); err != nil {
		return err
	}
	if strings.HasPrefix(secret.Path, secretsDir+"/") {
		return writeSecret(secret.Path, secret)
	}
	return mountSecret(fmt.Sprintf("%s/.mounted-%d", secretsDir, index), secret)
}

// EnsureInMemory creates a directory, and mounts a tmpfs there unless the directory is in memory.
func EnsureInMemory(dir string) error {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	var stat unix.Statfs_t
	if err := unix.Statfs(dir, &stat); err == nil && isInMemory(stat) {
		return nil
	}
	err := unix.Mount("tmpfs", dir, "tmpfs", unix.MS_NOSUID|unix.MS_NODEV, "mode=755")
	return os.NewSyscallError("mount", err)
}

func isInMemory(stat unix.Statfs_t) bool {
	return stat.Type == unix.TMPFS_MAGIC || stat.Type == unix.RAMFS_MAGIC
}

// writeSecret creates the file path, which must be in memory. The file appears with its content, owner and mode.
func writeSecret(path string, secret Secret) error {
	dir := filepath.Dir(path)
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}

	temp, err := os.CreateTemp(dir, ".new-")
	if err != nil {
		return err
	}
	if err := fillSecretFile(temp, secret); err != nil {
		_ = temp.Close()
		_ = os.Remove(temp.Name())
		return err
	}
	if err := temp.Close(); err != nil {
		return err
	}
	return os.NewSyscallError("rename", unix.Rename(temp.Name(), path))
}

func fillSecretFile(f *os.File, secret Secret) error {
	// The file itself is tested, because another container may redirect a path that leads through a volume.
	var stat unix.Statfs_t
	if err := unix.Fstatfs(int(f.Fd()), &stat); err != nil || !isInMemory(stat) {
		return errors.New("the directory is on a disk")
	}

	if _, err := f.Write(secret.Value); err != nil {
		return err
	}
	if err := f.Chown(int(secret.UID), int(secret.GID)); err != nil {
		return err
	}
	return f.Chmod(os.FileMode(secret.Mode).Perm())
}

// mountSecret writes a secret to file, and mounts that over an empty file at the secret's path.
func mountSecret(file string, secret Secret) error {
	if err := writeSecret(file, secret); err != nil {
		return err
	}

	if err := os.MkdirAll(filepath.Dir(secret.Path), 0o755); err != nil {
		return err
	}
	err := unix.Mknod(secret.Path, unix.S_IFREG|0o444, 0)
	if err != nil && err != unix.EEXIST {
		return os.NewSyscallError("create the mount point", err)
	}

	return os.NewSyscallError("mount", unix.Mount(file, secret.Path, "", unix.MS_BIND, ""))
}

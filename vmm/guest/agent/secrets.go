package agent

import (
	"bytes"
	"cmp"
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
	return c.upload(ctx, request{Op: opSecrets}, bytes.NewReader(encodeJSON(list))) // they may exceed maxRequest
}

func (s *Server) receiveSecrets(st *stream) error {
	var list []Secret
	if err := json.NewDecoder(&streamReader{stream: st}).Decode(&list); err != nil {
		return errors.New("the secrets have not arrived completely") // the cause may quote a value
	}
	s.secretsOnce.Do(func() { s.secretsErr = s.Secrets(list) })
	return s.secretsErr
}

// maxVariable is the limit of Linux for NAME=VALUE with its NUL.
const maxVariable = 128 << 10

// SecretVariables returns the variables among some secrets, as NAME=VALUE.
func SecretVariables(list []Secret) (env []string, err error) {
	for _, s := range list {
		switch variable := s.Variable + "=" + string(s.Value); {
		case s.Variable == "":
		case strings.ContainsRune(variable, 0) || len(variable) >= maxVariable:
			return nil, fmt.Errorf("the secret %s has a NUL byte or 128 KiB, so it can't be a variable: pass it as a file", s.Name)
		default:
			env = append(env, variable)
		}
	}
	return env, nil
}

// secretsDir is bootspec.SecretsDir.
const secretsDir = "/run/secrets"

// WriteSecrets writes the files among some secrets to /run/secrets, which becomes a tmpfs unless it is in memory.
// A file with a path elsewhere is mounted there. Each file appears with its whole content.
func WriteSecrets(list []Secret) error {
	for i, s := range list {
		if s.Path == "" {
			continue
		}
		err := EnsureInMemory(secretsDir)
		if err == nil && strings.HasPrefix(s.Path, secretsDir+"/") {
			err = writeSecret(s.Path, s)
		} else if err == nil {
			err = mountSecret(fmt.Sprintf("%s/.mounted-%d", secretsDir, i), s)
		}
		if err != nil {
			return fmt.Errorf("write the secret %s to %s: %w", s.Name, s.Path, err)
		}
	}
	return nil
}

// EnsureInMemory creates a directory, and mounts a tmpfs there unless the directory is in memory.
func EnsureInMemory(dir string) error {
	if err := os.MkdirAll(dir, 0o755); err != nil || isInMemory(dir) {
		return err
	}
	return os.NewSyscallError("mount", unix.Mount("tmpfs", dir, "tmpfs", unix.MS_NOSUID|unix.MS_NODEV, "mode=755"))
}

func isInMemory(dir string) bool {
	var fs unix.Statfs_t
	return unix.Statfs(dir, &fs) == nil && (fs.Type == unix.TMPFS_MAGIC || fs.Type == unix.RAMFS_MAGIC)
}

func writeSecret(path string, s Secret) error {
	dir := filepath.Dir(path)
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	if !isInMemory(dir) {
		return errors.New("the directory is on a disk")
	}
	f, err := os.CreateTemp(dir, ".new-")
	if err != nil {
		return err
	}
	defer f.Close()
	_, err = f.Write(s.Value)
	if err := cmp.Or(err, f.Chown(int(s.UID), int(s.GID)), f.Chmod(os.FileMode(s.Mode).Perm())); err != nil {
		return err
	}
	return os.NewSyscallError("rename", unix.Rename(f.Name(), path))
}

// mountSecret writes a secret to file, and mounts that over an empty file at the secret's path.
func mountSecret(file string, s Secret) error {
	if err := cmp.Or(writeSecret(file, s), os.MkdirAll(filepath.Dir(s.Path), 0o755)); err != nil {
		return err
	}
	if err := unix.Mknod(s.Path, unix.S_IFREG|0o444, 0); err != nil && err != unix.EEXIST {
		return os.NewSyscallError("create the mount point", err)
	}
	return os.NewSyscallError("mount", unix.Mount(file, s.Path, "", unix.MS_BIND, ""))
}

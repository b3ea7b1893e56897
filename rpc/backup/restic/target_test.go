package restic

import (
	"strings"
	"testing"
)

func TestParseTarget(t *testing.T) {
	for text, want := range map[string]Target{
		"/mnt/backup":                        {Kind: Directory},
		"s3:https://s3.example.org/blixard":  {Kind: S3},
		"s3:s3.example.org:9000/bucket/dir":  {Kind: S3},
		"rest:http://10.0.0.9:8000/":         {Kind: REST},
		"sftp:u1-sub2@vault.example:my dir":  {Kind: SFTP, User: "u1-sub2", Host: "vault.example", Port: "22"},
		"sftp://me@[fd00::9]:23//srv/backup": {Kind: SFTP, User: "me", Host: "fd00::9", Port: "23"},
	} {
		want.text = text
		if got, err := ParseTarget(text); err != nil || got != want {
			t.Errorf("%s: got %#v, %v", text, got, err)
		}
	}
}

func TestParseTargetRejects(t *testing.T) {
	for name, text := range map[string]string{
		"a program":              "rclone:remote:dir",
		"an option of restic":    "--password-command=id",
		"an option as the host":  "sftp:me@-oProxyCommand=id:dir",
		"an option as the user":  "sftp://-oProxyCommand@vault/dir",
		"an option after a host": "sftp:me@vault -oProxyCommand=id:dir",
		"a second option":        "sftp:me@vault,sftp.command=id:dir",
		"no user":                "sftp:vault:dir",
		"no directory":           "sftp:me@vault:",
		"no bucket":              "s3:https://s3.example.org/",
		"a local socket":         "rest:http+unix:///run/blixard.sock:/",
		"a relative directory":   "backups",
		"the root directory":     "/tmp/..",
		"two lines":              "/mnt\nPassword: hunter2",
		"a password for REST":    "rest:https://me:hunter2@vault/",
		"a password for SFTP":    "sftp://me:hunter2@vault/dir",
	} {
		if _, err := ParseTarget(text); err == nil || strings.Contains(err.Error(), "hunter2") {
			t.Errorf("%s: the error is %v", name, err)
		}
	}
}

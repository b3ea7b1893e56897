//go:build linux && amd64 && cgo

package main

// A guest has no C library, so the agent must be static. With a C compiler in PATH, 'go install' would link
// it dynamically, for the name lookups of packages net and os/user. The agent needs none of these lookups.
// The functions below replace glibc's, which load shared libraries even in a static program.

/*
#cgo LDFLAGS: -static

#include <errno.h>
#include <grp.h>
#include <netdb.h>
#include <pwd.h>

int getaddrinfo(const char *n, const char *s, const struct addrinfo *h, struct addrinfo **r) { return EAI_FAIL; }
void freeaddrinfo(struct addrinfo *a) {}
int getpwnam_r(const char *n, struct passwd *p, char *b, size_t l, struct passwd **r) { return ENOSYS; }
int getpwuid_r(uid_t u, struct passwd *p, char *b, size_t l, struct passwd **r) { return ENOSYS; }
int getgrnam_r(const char *n, struct group *g, char *b, size_t l, struct group **r) { return ENOSYS; }
int getgrgid_r(gid_t i, struct group *g, char *b, size_t l, struct group **r) { return ENOSYS; }
int getgrouplist(const char *u, gid_t g, gid_t *l, int *n) { return *n = 0; }
*/
import "C"

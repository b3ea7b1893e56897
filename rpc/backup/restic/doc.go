// Package restic runs the program restic, from version 0.14 on, against one repository.
//
// A [Target] is the place of the repository. Its text comes from users, and restic runs as root, so [ParseTarget]
// accepts only forms that can't name a program or an option. A Client runs the commands. It exists only on Linux,
// while the command line checks targets on each system.
//
// Each process of restic ends with the daemon, and gets none of the daemon's settings except
// PATH, proxies and CAs. Credentials are in its environment or in private files, and never in its arguments.
//
// restic 0.14 reports all failures with the same exit code, so an [Error] gets its cause from restic's messages.
package restic

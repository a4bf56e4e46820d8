// Preloaded into a process, records what it does to the files below JOURNAL_ROOT in the file JOURNAL. See disk.rs.
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <ftw.h>
#include <pthread.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static const char *root;
static int journal;
static char listing[1 << 14], last_listing[1 << 14];

__attribute__((constructor)) static void begin(void) {
  root = getenv("JOURNAL_ROOT");
  journal = open(getenv("JOURNAL"), O_WRONLY | O_APPEND | O_CREAT | O_CLOEXEC, 0600);
}

static void record(uint64_t kind, uint64_t inode, uint64_t offset, const void *data, uint64_t length) {
  uint64_t head[4] = {kind, inode, offset, length};
  struct iovec parts[2] = {{head, sizeof head}, {(void *)data, length}};
  if (writev(journal, parts, 2) != (ssize_t)(sizeof head + length)) abort();
}

static int list_entry(const char *path, const struct stat *status, int kind) {
  size_t used = strlen(listing);
  unsigned long inode = kind == FTW_D ? 0 : status->st_ino;
  if (kind != FTW_NS) snprintf(listing + used, sizeof listing - used, "%lu .%s\n", inode, path + strlen(root));
  return 0;
}

static void record_names(void) {
  listing[0] = 0;
  ftw(root, list_entry, 8);
  if (strcmp(listing, last_listing)) record('N', 0, 0, strcpy(last_listing, listing), strlen(listing));
}

// Returns whether the file is below the root. If so, takes the lock.
static int enter(int file, struct stat *status) {
  char link[40], path[4096];
  snprintf(link, sizeof link, "/proc/self/fd/%d", file);
  ssize_t length = root ? readlink(link, path, sizeof path) : -1;
  if (length < 0 || (size_t)length < strlen(root) || strncmp(path, root, strlen(root)) || fstat(file, status)) return 0;
  pthread_mutex_lock(&lock);
  record_names();
  return 1;
}

static ssize_t put(long call, int file, const void *data, size_t length, off64_t offset) {
  struct stat status;
  if (!enter(file, &status)) return syscall(call, file, data, length, offset);
  ssize_t done = syscall(call, file, data, length, offset);
  if (done > 0) record('W', status.st_ino, call == SYS_write ? lseek64(file, 0, SEEK_CUR) - done : offset, data, done);
  pthread_mutex_unlock(&lock);
  return done;
}

ssize_t write(int file, const void *data, size_t length) { return put(SYS_write, file, data, length, 0); }
ssize_t pwrite64(int file, const void *data, size_t length, off64_t at) { return put(SYS_pwrite64, file, data, length, at); }

int ftruncate64(int file, off64_t size) {
  struct stat status;
  int is_recorded = enter(file, &status), result = syscall(SYS_ftruncate, file, size);
  if (is_recorded) {
    record('T', status.st_ino, size, "", 0);
    pthread_mutex_unlock(&lock);
  }
  return result;
}

// Only the order matters, so the real disk is not waited for.
int fsync(int file) {
  struct stat status;
  if (!enter(file, &status)) return 0;
  record(S_ISDIR(status.st_mode) ? 'D' : 'S', status.st_ino, 0, "", 0);
  pthread_mutex_unlock(&lock);
  return 0;
}

int fdatasync(int file) { return fsync(file); }

static int change_names(const char *from, const char *to) {
  pthread_mutex_lock(&lock);
  record_names();
  int result = to ? syscall(SYS_renameat2, AT_FDCWD, from, AT_FDCWD, to, 0) : unlinkat(AT_FDCWD, from, 0), error = errno;
  record_names();
  pthread_mutex_unlock(&lock);
  errno = error;
  return result;
}

// The program defines `rename` as a call of this function.
int renameat(int from_folder, const char *from, int to_folder, const char *to) {
  if (from_folder != AT_FDCWD || to_folder != AT_FDCWD) abort();
  return change_names(from, to);
}

int unlink(const char *path) { return change_names(path, NULL); }

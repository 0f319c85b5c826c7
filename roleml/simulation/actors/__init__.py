"""The simulated actors within one operating system process, which is the main process or a worker."""

package lockfence

// Version is the release of lockfence that this library belongs to.
const Version = "3.0.0"

// The library is CommonJS, so that `import` and `require` give the same classes. Only a default export needs this file.
export * from './redlock.js';
export { Redlock as default } from './redlock.js';

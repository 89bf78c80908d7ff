export { createTable, type SqlClient } from './api/sql.js';

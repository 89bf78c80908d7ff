import { lateWrite } from './late-write';

export const dynamic = 'force-dynamic';

export default async function Page() {
  return <p>{await lateWrite()}</p>;
}

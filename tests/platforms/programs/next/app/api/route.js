import { lateWrite } from '../late-write';

export async function GET() {
  return new Response(await lateWrite());
}
